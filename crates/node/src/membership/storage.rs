use std::{io, net::SocketAddr, time::Duration};

use trellis_consensus::Membership;
use trellis_rpc::ClusterId;
use trellis_types::{Epoch, NodeId};

use super::Seed;
use crate::upkeep::{DiskSpace, DiskThreshold};

/// Who this node is, on its disk. Every change is synced before its function returns; so they
/// block, and are called where blocking is allowed.
///
/// Source: design 12.
pub trait Identity: Send + Sync + 'static {
    /// The id: random, synced before anybody is told.
    fn node(&self) -> NodeId;
    /// The stable name; empty if none was ever set.
    fn name(&self) -> String;
    /// The cluster that the node has bound itself to.
    fn cluster(&self) -> Option<ClusterId>;
    /// The last run that was used; 0 if none was.
    fn epoch(&self) -> Epoch;
    /// Raises the run.
    ///
    /// # Errors
    ///
    /// The disk's; the run must then not be used.
    fn next_epoch(&self) -> io::Result<Epoch>;
    /// Binds to `cluster`, for ever once there is a log entry.
    ///
    /// # Errors
    ///
    /// The disk's, or that another cluster is bound.
    fn bind(&self, cluster: ClusterId) -> io::Result<()>;
    /// Forgets the cluster. Only for a node without a log entry.
    ///
    /// # Errors
    ///
    /// The disk's, or that there is a log entry.
    fn unbind(&self) -> io::Result<()>;
    /// Where the node was before it moved: a copy of it may have stayed there.
    fn former_address(&self) -> Option<String>;
    /// Sets or forgets that address.
    ///
    /// # Errors
    ///
    /// The disk's.
    fn set_former_address(&self, address: Option<String>) -> io::Result<()>;
    /// Sets the name.
    ///
    /// # Errors
    ///
    /// The disk's.
    fn set_name(&self, name: &str) -> io::Result<()>;
    /// Whether the cluster began with this node alone, from a backup or what the node had left, and still
    /// takes in its initial members.
    fn awaits_initial_members(&self) -> bool {
        false
    }
    /// All of them are in.
    ///
    /// # Errors
    ///
    /// The disk's.
    fn mark_initial_members_joined(&self) -> io::Result<()> {
        Ok(())
    }
    /// The cluster whose place this one has taken then.
    fn replaced_cluster(&self) -> Option<ClusterId> {
        None
    }
}

/// What the upkeep asks of the storage below.
pub trait Disk: Send + Sync + 'static {
    /// Room on the volume of the data folder. May block shortly.
    ///
    /// # Errors
    ///
    /// The operating system's.
    fn space(&self) -> io::Result<DiskSpace>;
    /// Bytes of log entries behind `index`; of all that are held for `None`. About.
    fn log_bytes_after(&self, index: Option<u64>) -> u64;
    /// The greatest index behind which `bytes` of log are left; `None` if there is not more log
    /// than that.
    fn log_index_keeping(&self, bytes: u64) -> Option<u64>;
    /// Bytes of the state on disk, about.
    fn state_bytes(&self) -> u64;
    /// How long the oldest outstanding log write has been so; `None` if none is outstanding.
    fn oldest_write_age(&self) -> Option<Duration>;
    /// Gives back what deletions left on disk. Blocks for as long as it takes.
    ///
    /// # Errors
    ///
    /// The disk's.
    fn compact(&self) -> io::Result<()>;
    /// Notes, synced, that the state must not be relied upon any more, and why.
    ///
    /// # Errors
    ///
    /// The disk's.
    fn quarantine(&self, reason: &str) -> io::Result<()>;
    /// What was noted before this start.
    fn quarantine_reason(&self) -> Option<String>;
    /// Notes who the members are, `own` among them, for people and for whoever is about to clear the
    /// folder. Nothing depends on it; what keeps no such list does nothing.
    ///
    /// # Errors
    ///
    /// The disk's.
    fn write_member_list(&self, _membership: &Membership, _local_id: NodeId) -> io::Result<()> {
        Ok(())
    }
}

/// How a node finds others, and is found.
#[derive(Clone, Debug)]
pub struct MemberSettings {
    /// Its stable name.
    pub name: String,
    /// Where the peer port listens.
    pub listen: SocketAddr,
    /// Host and port under which others reach the peer port; a DNS name stays a name. This one goes
    /// into the membership, whatever `initial_members` says of this node.
    pub address: String,
    /// Everybody who forms the cluster at its first boot, this node included; empty for a node
    /// that forms a cluster of its own.
    pub initial_members: Vec<Seed>,
    /// Peer addresses of an existing cluster to join.
    pub join: Vec<String>,
    /// Below how much room on disk puts are refused, on every node.
    pub disk_threshold: DiskThreshold,
    /// As many jobs as this node's memory holds: the cluster has no more than its smallest member can
    /// hold.
    pub jobs_max: u64,
}

/// Why the membership part of a configuration can't be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberSettingsError {
    /// The name is no name.
    #[error("invalid name {0:?}; expected 1 to 63 letters, digits, '-', '_' or '.'")]
    Name(String),
    /// An address is no address.
    #[error("invalid {key} {found:?}; expected host:port with a port from 1 to 65535")]
    Address {
        /// Where.
        key: &'static str,
        /// What.
        found: String,
    },
    /// The list lacks this node.
    #[error("initial_members lists {found}, but must also list this node, {name:?}")]
    NotListed {
        /// This node.
        name: String,
        /// Who is.
        found: String,
    },
    /// A name or address stands twice in the list.
    #[error("initial_members lists {0:?} twice; names and addresses must be unique")]
    Duplicate(String),
}

impl MemberSettings {
    /// Checks everything that can be checked without a network.
    ///
    /// # Errors
    ///
    /// The first breach, with key, found and allowed.
    pub fn validate(&self) -> Result<(), MemberSettingsError> {
        validate_name(&self.name)?;
        validate_address("peer address", &self.address)?;
        for address in &self.join {
            validate_address("join", address)?;
        }
        let mut unique = std::collections::BTreeSet::new();
        for seed in &self.initial_members {
            validate_name(&seed.name)?;
            validate_address("initial_members", &seed.address)?;
            for value in [&seed.name, &seed.address] {
                if !unique.insert(value) {
                    return Err(MemberSettingsError::Duplicate(value.clone()));
                }
            }
        }
        // One that joins may have the list that those who formed the cluster had.
        if self.join.is_empty()
            && !self.initial_members.is_empty()
            && !self
                .initial_members
                .iter()
                .any(|seed| seed.name == self.name)
        {
            let names: Vec<&str> = self
                .initial_members
                .iter()
                .map(|seed| seed.name.as_str())
                .collect();
            return Err(MemberSettingsError::NotListed {
                name: self.name.clone(),
                found: names.join(", "),
            });
        }
        Ok(())
    }
}

fn validate_name(name: &str) -> Result<(), MemberSettingsError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    match name.len() {
        1..=63 if name.bytes().all(allowed) => Ok(()),
        _ => Err(MemberSettingsError::Name(name.to_owned())),
    }
}

fn validate_address(key: &'static str, address: &str) -> Result<(), MemberSettingsError> {
    let is_valid = address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && !host.contains(char::is_whitespace)
            && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if is_valid {
        Ok(())
    } else {
        Err(MemberSettingsError::Address {
            key,
            found: address.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::limits;

    use super::*;

    fn settings() -> MemberSettings {
        let seed = |name: &str| Seed {
            name: name.into(),
            address: format!("{name}.example:11301"),
        };
        MemberSettings {
            name: "trellis-0".into(),
            listen: SocketAddr::from(([127, 0, 0, 1], 11301)),
            address: "127.0.0.1:11301".into(),
            initial_members: ["trellis-0", "trellis-1", "trellis-2"].map(seed).into(),
            join: Vec::new(),
            disk_threshold: DiskThreshold::default(),
            jobs_max: limits::JOBS_MAX_DEFAULT,
        }
    }

    #[test]
    fn errors_name_the_setting_and_what_is_expected() {
        assert_eq!(settings().validate(), Ok(()));
        let alone = MemberSettings {
            initial_members: Vec::new(),
            ..settings()
        };
        assert_eq!(alone.validate(), Ok(()));

        let text =
            |invalid: MemberSettings| invalid.validate().err().map(|error| error.to_string());
        let unlisted = text(MemberSettings {
            name: "other".into(),
            ..settings()
        });
        assert!(unlisted.is_some_and(|text| text.contains("must also list this node")));
        let spaced = text(MemberSettings {
            name: "a b".into(),
            ..settings()
        });
        assert!(spaced.is_some_and(|text| text.starts_with("invalid name \"a b\"; expected")));
        let joining = text(MemberSettings {
            join: vec!["nowhere".into()],
            ..settings()
        });
        assert!(joining.is_some_and(|text| text.starts_with("invalid join \"nowhere\"; expected")));
        let mut repeated = settings();
        repeated
            .initial_members
            .push(repeated.initial_members[0].clone());
        assert_eq!(
            repeated.validate(),
            Err(MemberSettingsError::Duplicate("trellis-0".into()))
        );
    }
}
