//! The settings of membership, and their validation.

use std::{net::SocketAddr, time::Duration};

use crate::{DiskThreshold, Seed};

/// The most pods that the Helm chart runs in one StatefulSet.
const NUMBERED_NODES_MAX: u32 = 7;

/// The settings that determine how a node finds its cluster, and what capacity it offers.
#[derive(Clone, Debug)]
pub struct MemberSettings {
    /// The node's stable name.
    pub name: String,
    /// The local address of the peer listener.
    pub listen: SocketAddr,
    /// The host and port at which other nodes reach the peer listener. A DNS name is kept
    /// unresolved. If `initial_members` lists another address for this node, the leader later
    /// replaces it with this one.
    pub address: String,
    /// The nodes that bootstrap the cluster, including this one. Empty for a node that starts alone
    /// or only joins.
    pub initial_members: Vec<Seed>,
    /// Peer addresses of an existing cluster to join.
    pub join: Vec<String>,
    /// Whether nodes outside `initial_members` share this configuration, as the pods of a
    /// StatefulSet do.
    pub rejoin: bool,
    /// The free space below which a node is low on disk space.
    pub disk_threshold: DiskThreshold,
    /// The number of jobs that fit in this node's memory. The cluster's limit is at most that of
    /// its smallest member.
    pub jobs_max: u64,
    /// The limit on the jobs of a tube that has none of its own, or 0. The leader's value applies.
    pub default_messages_max: u64,
    /// The delay above which a follower is late (design 18.1), or zero if none ever is. The
    /// leader's value applies.
    pub slow_node_delay: Duration,
    /// The time between scrubs, or zero for no periodic scrubs.
    pub scrub_period: Duration,
}

/// Why [`MemberSettings`] are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberSettingsError {
    /// A node name is empty, too long, or contains a character that is not allowed.
    #[error("invalid name {0:?}; expected 1 to 63 letters, digits, '-', '_' or '.'")]
    Name(String),
    /// An address does not have the form `host:port`.
    #[error("invalid {key} {found:?}; expected host:port with a port from 1 to 65535")]
    Address {
        /// The setting that contains the address.
        key: &'static str,
        /// The invalid address.
        found: String,
    },
    /// `initial_members` does not list this node.
    #[error("initial_members lists {found}, but must also list this node, {name:?}")]
    NotListed {
        /// This node's name.
        name: String,
        /// The names that are listed.
        found: String,
    },
    /// A name or address appears twice in `initial_members`.
    #[error("initial_members lists {0:?} twice; names and addresses must be unique")]
    Duplicate(String),
}

impl MemberSettings {
    /// Returns the addresses at which other pods of this node's StatefulSet may run, apart from the
    /// initial members. For `q-0` at `q-0.peers:1`, one of them is `q-3.peers:1`. Empty without
    /// `rejoin`.
    pub fn numbered_peers(&self) -> Vec<String> {
        let stem = self.name.trim_end_matches(|c: char| c.is_ascii_digit());
        let Some(domain) = self.address.strip_prefix(self.name.as_str()) else {
            return Vec::new();
        };
        let is_numbered = !stem.is_empty() && stem.len() < self.name.len();
        if !self.rejoin || !is_numbered || !domain.starts_with(['.', ':']) {
            return Vec::new();
        }
        let is_known = |name: &String| {
            *name == self.name || self.initial_members.iter().any(|seed| seed.name == *name)
        };
        (0..NUMBERED_NODES_MAX)
            .map(|number| format!("{stem}{number}"))
            .filter(|name| !is_known(name))
            .map(|name| format!("{name}{domain}"))
            .collect()
    }

    /// Checks everything that can be checked without a network, and returns the first error.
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
        // A joining node may share the `initial_members` of the original nodes, which does not list
        // it.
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
            rejoin: false,
            disk_threshold: DiskThreshold::default(),
            jobs_max: limits::JOBS_MAX_DEFAULT,
            default_messages_max: 0,
            slow_node_delay: Duration::ZERO,
            scrub_period: Duration::ZERO,
        }
    }

    #[test]
    fn only_the_pod_of_a_stateful_set_has_numbered_peers() {
        let peers = |address: &str, rejoin| {
            let pod = MemberSettings {
                address: address.into(),
                rejoin,
                ..settings()
            };
            pod.numbered_peers()
        };
        let expected = [3, 4, 5, 6].map(|number| format!("trellis-{number}.peers:1"));
        assert_eq!(peers("trellis-0.peers:1", true), expected);
        assert!(peers("trellis-0.peers:1", false).is_empty());
        assert!(peers("10.0.0.1:1", true).is_empty());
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
