//! Raft's settings, and their translation into openraft's configuration.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use crate::append_pipeline::API_QUEUE_CAPACITY;

/// Raft's timeouts and rates. The defaults suit a cluster within one site, and avoid spurious
/// elections on a loaded machine with two cores (design 14).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsensusSettings {
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// The lower bound of the random election timeout. A follower campaigns once the leader lease
    /// has expired and this timeout has passed as well.
    pub election_min: Duration,
    /// The upper bound of the election timeout. It is also the leader lease: for this long after a
    /// message from the leader, a follower refuses to vote for another node.
    pub election_max: Duration,
    /// The leader abandons a replication stream if a reply is missing for between one and two times
    /// this duration.
    pub append_timeout: Duration,
    /// A snapshot transfer fails if it makes no progress for this long.
    pub snapshot_stall_timeout: Duration,
    /// How long the leader waits for a follower to sync and load a snapshot after the last chunk.
    pub snapshot_install_timeout: Duration,
    /// The maximum rate of one snapshot transfer, so that it does not starve other traffic.
    pub snapshot_bytes_per_second: u64,
    /// The time limit for confirming a read index with a majority.
    pub read_timeout: Duration,
    /// The time limit for a membership change, after which its outcome is reported as unknown.
    pub change_timeout: Duration,
    /// How much a node receives on a stream before reading it, and how much of a follower's log may
    /// wait for `apply`. The leader may have twice this much in flight. An entry may be larger.
    pub window_bytes: usize,
}

impl Default for ConsensusSettings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_millis(900),
            append_timeout: Duration::from_secs(3),
            snapshot_stall_timeout: Duration::from_secs(30),
            snapshot_install_timeout: Duration::from_secs(600),
            snapshot_bytes_per_second: 128 * 1024 * 1024,
            read_timeout: Duration::from_secs(1),
            change_timeout: Duration::from_secs(30),
            window_bytes: 16 * 1024 * 1024,
        }
    }
}

/// The maximum number of entries in one append request. The log reader limits their total size.
const APPEND_ENTRIES_MAX: u64 = 4096;
/// The batch size for openraft's automatic purges. It does not restrict `Consensus::purge`.
const PURGE_BATCH: u64 = 1024;

/// The longest time that slow disks can make an election take. Clients have failed long before.
pub(crate) const ELECTION_TIME_MAX: Duration = Duration::from_secs(20);

impl ConsensusSettings {
    /// Returns the openraft configuration, or an error message if the timings contradict each
    /// other.
    pub(crate) fn to_raft(self) -> Result<Config, String> {
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let election_max = ms(self.election_max);
        let config = Config {
            cluster_name: "trellis".into(),
            heartbeat_interval: ms(self.heartbeat),
            election_timeout_min: ms(self.election_min),
            election_timeout_max: election_max,
            install_snapshot_timeout: ms(self.snapshot_install_timeout),
            max_payload_entries: APPEND_ENTRIES_MAX,
            // The node triggers snapshots and purges itself, based on sizes that only the store
            // knows.
            snapshot_policy: SnapshotPolicy::Never,
            replication_lag_threshold: u64::MAX,
            max_in_snapshot_log_to_keep: u64::MAX,
            purge_batch_size: PURGE_BATCH,
            api_channel_size: Some(API_QUEUE_CAPACITY),
            // Followers sync an entry in parallel with the leader, instead of after it.
            broadcast_submitted_on_append: Some(true),
            enable_pre_vote: Some(true),
            // A restarted leader must win an election like any other node.
            enable_leader_restore: Some(false),
            // In an asymmetric partition, a leader may be able to send but not to receive. It must
            // pause its messages, so that the others can elect a new leader. This is the shortest
            // pause that openraft allows, because it also delays the recovery from a brief loss of
            // the majority.
            quorum_loss_probe_interval: Some(election_max.saturating_mul(2)),
            // The backoff is short, so that a follower that becomes reachable again soon receives
            // its entries.
            backoff: Some("50ms 100ms 200ms ...500ms".into()),
            ..Config::default()
        };
        config.validate().map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_match_the_design() {
        let config = ConsensusSettings::default()
            .to_raft()
            .expect("the default timings are valid");
        assert!(config.enable_tick && config.enable_heartbeat);
        assert_eq!(config.heartbeat_interval, 100);
        assert_eq!(
            (config.election_timeout_min, config.election_timeout_max),
            (500, 900)
        );
        assert_eq!(
            config.enable_leader_restore,
            Some(false),
            "leader restore must be off"
        );
        assert_eq!(config.enable_pre_vote, Some(true));
        assert_eq!(config.snapshot_policy, SnapshotPolicy::Never);
        assert_eq!(config.max_in_snapshot_log_to_keep, u64::MAX);
        assert!(config.max_payload_entries >= 1024 && config.purge_batch_size >= 1024);
    }

    #[test]
    fn contradictory_timings_are_rejected() {
        let settings = ConsensusSettings {
            election_min: Duration::from_secs(2),
            ..ConsensusSettings::default()
        };
        assert!(settings.to_raft().is_err());
        let settings = ConsensusSettings {
            heartbeat: Duration::from_millis(500),
            ..ConsensusSettings::default()
        };
        assert!(
            settings.to_raft().is_err(),
            "the heartbeat interval must be shorter than the election timeout"
        );
    }
}
