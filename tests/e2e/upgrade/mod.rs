//! Earlier releases: rolling upgrades, mixed clusters, and their data directories and backups.

mod data_dirs;
mod fast_election;
mod mixed_groups;
mod mixed_versions;
mod rights;
mod rolling;

use trellis_queue::FEATURE_LEVEL;
use trellis_testkit::{process::Nodes, wait_until};

/// Waits until node 0 knows that all nodes run the current version. It learns that from their
/// periodic reports. An upgrade that adds no feature level needs no reports.
fn wait_until_upgrade_is_reported(nodes: &Nodes) {
    wait_until("node 0 to see that all nodes are upgraded", || {
        let status = nodes.status(0);
        let is_at_highest_level = status["feature_level"] == FEATURE_LEVEL;
        let behind = status["upgrade"]["behind"].as_array();
        let is_complete = is_at_highest_level || behind.is_some_and(Vec::is_empty);
        is_complete.then_some(()).ok_or(status)
    });
}
