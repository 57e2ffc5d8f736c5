//! Earlier releases: rolling upgrades, mixed clusters, and their data directories and backups.

mod data_dirs;
mod fast_election;
mod mixed_groups;
mod mixed_versions;
mod rights;
mod rolling;

use trellis_testkit::{process::Nodes, wait_until};

/// Waits until node 0 knows that all nodes run the current version. It learns that from their
/// periodic reports.
fn wait_until_upgrade_is_reported(nodes: &Nodes) {
    wait_until("node 0 to see that all nodes are upgraded", || {
        let upgrade = nodes.status(0)["upgrade"].take();
        let is_complete = upgrade["behind"].as_array().is_some_and(Vec::is_empty);
        is_complete.then_some(()).ok_or(upgrade)
    });
}
