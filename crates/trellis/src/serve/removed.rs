//! What becomes of a node that was removed from its cluster and has `rejoin` set.

use trellis_node::{Node, membership::NodeStop};
use trellis_store::rebuild_at_next_start;

use super::{assemble::told_to_stop, signals::Signals};
use crate::{
    exit::{Exit, Failure},
    settings::Settings,
};

/// Stays without clients until it is told to stop, if it was removed while it took part: whoever removed it is about to
/// stop it, and would not want it back. Else it was started again since, and joins anew with its next start.
pub(super) async fn rejoin(
    node: &Node,
    settings: &Settings,
    stop: &NodeStop,
    signals: &mut Signals,
) -> Result<(), Failure> {
    if node.members().has_taken_part() {
        node.members().drain().await;
        tracing::warn!(
            %stop,
            "this node stays idle until it is stopped; after a restart, it joins as a new member (rejoin)"
        );
        told_to_stop(signals).await;
        node.members().stop().await;
        return Ok(());
    }
    node.members().stop().await;
    let folder = settings.data_dir.clone();
    let noted = tokio::task::spawn_blocking(move || {
        rebuild_at_next_start(&folder, "removed from the cluster")
    });
    let evidence = noted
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
