//! The timers of a cluster under test.

use std::{env, path::Path, time::Duration};

use super::trellis_binary;
use crate::Release;

/// The timeouts after which the nodes of a test cluster treat a peer as failed.
///
/// With short timeouts, a healthy node that gets no CPU time on a busy machine can appear to have
/// failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timers {
    /// The server's defaults, for tests that inject a fault or test failover. A leader that pauses
    /// for a second or two loses its term.
    Production,
    /// Timers that outlast a pause of a few seconds in any process, for tests that do not depend on
    /// failure detection.
    Tolerant,
}

impl Timers {
    /// The minimum and maximum election timeout of [`Self::Tolerant`]. A follower campaigns after
    /// their sum, at the earliest. Longer timeouts would delay the start of some clusters.
    pub const TOLERANT_ELECTION: (Duration, Duration) =
        (Duration::from_secs(2), Duration::from_secs(3));
    /// The commit timeout of [`Self::Tolerant`]. It is below the 30 s for which tests wait, so that
    /// a failed test shows the server's error.
    pub const TOLERANT_COMMIT_TIMEOUT: Duration = Duration::from_secs(20);
    /// The node lease of [`Self::Tolerant`]. It exceeds the commit timeout, so that a stalled
    /// command times out before its node loses the lease and disconnects its clients.
    pub const TOLERANT_NODE_LEASE: Duration = Duration::from_secs(30);

    /// Returns how far a follower may lag before it counts as slow. With the server's default,
    /// healthy nodes on a busy test machine would count as slow.
    pub fn slow_node_delay(self) -> Duration {
        match self {
            Self::Production => Duration::from_secs(2),
            Self::Tolerant => Self::TOLERANT_COMMIT_TIMEOUT,
        }
    }

    /// Returns the environment variables that give `binary` these timers. Only this build and the
    /// previous release get any, because another binary may refuse a setting that it does not know.
    pub(super) fn variables(self, binary: &Path) -> Vec<(&'static str, String)> {
        let is_current = trellis_binary().is_ok_and(|current| current == binary);
        let is_previous = binary.ends_with(Path::new(Release::PREVIOUS.commit).join("trellis"));
        if !is_current && !is_previous {
            return Vec::new();
        }
        let slow_node = ("TRELLIS_SLOW_NODE_MS", self.slow_node_delay());
        let settings = match self {
            // The long suites, which do not run under nextest, keep the default `slow_node_ms`.
            Self::Production if env::var_os("NEXTEST").is_none() => Vec::new(),
            Self::Production => vec![slow_node],
            Self::Tolerant => vec![
                slow_node,
                ("TRELLIS_ELECTION_MIN_MS", Self::TOLERANT_ELECTION.0),
                ("TRELLIS_ELECTION_MAX_MS", Self::TOLERANT_ELECTION.1),
                ("TRELLIS_COMMIT_TIMEOUT_MS", Self::TOLERANT_COMMIT_TIMEOUT),
                ("TRELLIS_NODE_LEASE_MS", Self::TOLERANT_NODE_LEASE),
            ],
        };
        settings
            .into_iter()
            .map(|(name, value)| (name, value.as_millis().to_string()))
            .collect()
    }
}
