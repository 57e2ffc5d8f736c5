//! Converts a choice of [`Timers`] into timeout settings for nodes that run in the test's process.

use trellis_consensus::ConsensusSettings;
use trellis_node::NodeSettings;

use crate::Timers;

pub(crate) fn consensus_settings(timers: Timers) -> ConsensusSettings {
    match timers {
        Timers::Production => ConsensusSettings::default(),
        Timers::Tolerant => ConsensusSettings {
            election_min: Timers::TOLERANT_ELECTION.0,
            election_max: Timers::TOLERANT_ELECTION.1,
            ..ConsensusSettings::default()
        },
    }
}

pub(crate) fn node_settings(timers: Timers) -> NodeSettings {
    match timers {
        Timers::Production => NodeSettings::default(),
        Timers::Tolerant => NodeSettings {
            node_lease: Timers::TOLERANT_NODE_LEASE,
            commit_timeout: Timers::TOLERANT_COMMIT_TIMEOUT,
            election_timeout_max: Timers::TOLERANT_ELECTION.1,
            ..NodeSettings::default()
        },
    }
}
