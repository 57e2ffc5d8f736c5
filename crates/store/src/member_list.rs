//! The list of members that a node keeps beside its data, for people and for whoever is about to
//! clear the folder: it can be read when log and state can't.

use std::fs;
use std::io;
use std::path::Path;

use crate::data_dir::replace_file;

/// The list's file.
pub(crate) const MEMBERS_FILE: &str = "members";

/// What stands behind the node whose folder it is.
const LOCAL_SUFFIX: &str = "(this node)";

/// One member, as the list names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedMember {
    /// Its stable name.
    pub name: String,
    /// Its peer address.
    pub address: String,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it is the node whose folder it is.
    pub is_local: bool,
}

/// Replaces the list in the data folder `dir`, durably.
///
/// # Errors
///
/// What the disk said.
pub fn write_member_list(dir: &Path, members: &[ListedMember]) -> io::Result<()> {
    let lines = members.iter().map(|member| {
        let role = if member.voter { "voter" } else { "learner" };
        let suffix = if member.is_local { LOCAL_SUFFIX } else { "" };
        let line = format!("{} {} {role} {suffix}", member.name, member.address);
        format!("{}\n", line.trim_end())
    });
    replace_file(
        &dir.join(MEMBERS_FILE),
        lines.collect::<String>().as_bytes(),
    )
}

/// Whether the node of the data folder `dir` was, when it last looked, the only voter of its
/// cluster: nobody else has its jobs. `false` if there is no list.
pub fn is_only_voter(dir: &Path) -> bool {
    let Ok(text) = fs::read_to_string(dir.join(MEMBERS_FILE)) else {
        return false;
    };
    let mut voters = text
        .lines()
        .filter(|line| line.split(' ').nth(2) == Some("voter"));
    match (voters.next(), voters.next()) {
        (Some(only), None) => only.ends_with(LOCAL_SUFFIX),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, voter: bool, is_local: bool) -> ListedMember {
        ListedMember {
            name: name.to_owned(),
            address: format!("{name}:1"),
            voter,
            is_local,
        }
    }

    #[test]
    fn is_only_voter_requires_this_node_to_be_the_single_voter() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_only_voter(dir.path()), "there is no members file yet");
        for (members, expected) in [
            (vec![member("a", true, true)], true),
            (
                vec![member("a", true, true), member("b", false, false)],
                true,
            ),
            (
                vec![member("a", true, true), member("b", true, false)],
                false,
            ),
            (
                vec![member("a", true, false), member("b", false, true)],
                false,
            ),
            (vec![], false),
        ] {
            write_member_list(dir.path(), &members).unwrap();
            assert_eq!(is_only_voter(dir.path()), expected, "{members:?}");
        }
    }
}
