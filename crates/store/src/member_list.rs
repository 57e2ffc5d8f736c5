//! The files `members` and `name`, plain-text copies of the cluster's membership and the node's
//! name.
//!
//! They can be read even if the log and the state are damaged. A rebuild uses `members` to avoid
//! discarding the only copy of the data. It keeps `name`, so that a node without a configured name
//! does not depend on its host's.

use std::fs;
use std::io;
use std::path::Path;

use crate::data_dir::replace_file;

pub(crate) const MEMBERS_FILE: &str = "members";
const NAME_FILE: &str = "name";

/// The suffix of the line that describes the node that owns the directory.
const LOCAL_SUFFIX: &str = "(this node)";

/// One line of the `members` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedMember {
    pub name: String,
    /// The member's peer address.
    pub address: String,
    pub voter: bool,
    /// Whether this member is the node that owns the directory.
    pub is_local: bool,
}

/// Durably replaces the `members` file in the data directory `dir`.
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

/// Records that the node in `dir` is the only member of its cluster.
pub(crate) fn write_only_member(dir: &Path, name: &str, address: &str) -> io::Result<()> {
    let member = ListedMember {
        name: name.to_owned(),
        address: address.to_owned(),
        voter: true,
        is_local: true,
    };
    write_member_list(dir, &[member])
}

/// Whether the `members` file in `dir` lists this node as the only voter, so that no other node is
/// sure to have its jobs. Returns false if the file cannot be read.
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

/// Returns the peer addresses of the other voters in the `members` file in `dir`, or none if the
/// file cannot be read.
pub fn other_voters(dir: &Path) -> Vec<String> {
    let text = fs::read_to_string(dir.join(MEMBERS_FILE)).unwrap_or_default();
    text.lines()
        .filter_map(|line| line.strip_suffix(" voter")?.split(' ').nth(1))
        .map(str::to_owned)
        .collect()
}

/// Returns the name of the node that owns `dir`, or `None` if none is recorded.
pub fn local_name(dir: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(dir.join(NAME_FILE)) {
        Ok(name) => Ok(Some(name.trim().to_owned()).filter(|name| !name.is_empty())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Durably records the name that [`local_name`] returns.
pub fn write_local_name(dir: &Path, name: &str) -> io::Result<()> {
    if local_name(dir).is_ok_and(|recorded| recorded.as_deref() == Some(name)) {
        return Ok(());
    }
    replace_file(&dir.join(NAME_FILE), format!("{name}\n").as_bytes())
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
