//! Handles the removal of this node from its cluster when `rejoin` is set.

use trellis_node::{Node, cluster::FatalError};
use trellis_store::rebuild_at_next_start;

use super::signals::{Signals, wait_for_stop_signal};
use crate::{
    config::settings::Settings,
    exit::{Exit, Failure},
};

/// Idles or schedules a rebuild, depending on when the node was removed.
///
/// A node that was removed while it participated idles until it gets a stop signal. The operator is
/// about to stop it, and exiting would let its supervisor restart it and bring it back. Otherwise
/// the node was started after its removal. It then schedules a rebuild and exits, so that its next
/// start joins as a new member.
pub(super) async fn rejoin(
    node: &Node,
    settings: &Settings,
    fatal: &FatalError,
    signals: &mut Signals,
) -> Result<(), Failure> {
    if node.cluster().has_participated() {
        node.cluster().drain().await;
        tracing::warn!(
            stop = %fatal,
            "this node stays idle until it is stopped; after a restart, it joins as a new member (rejoin)"
        );
        wait_for_stop_signal(signals).await;
        node.cluster().stop().await;
        return Ok(());
    }
    node.cluster().stop().await;
    let dir = settings.data_dir.clone();
    let scheduled = tokio::task::spawn_blocking(move || {
        rebuild_at_next_start(&dir, "removed from the cluster")
    });
    let evidence = scheduled
        .await
        .map_err(|error| Failure::new(Exit::Defect, error.to_string()))?
        .map_err(|error| Failure::new(Exit::Disk, error.to_string()))?;
    Err(Failure::new(
        Exit::Temporary,
        format!(
            "this node was removed from the cluster; after a restart, it joins as a new member and moves its data \
             to {}",
            evidence.display()
        ),
    ))
}
