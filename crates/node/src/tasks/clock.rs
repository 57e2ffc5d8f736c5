//! Keeps this node's clock checkpoint and its calendar time up to date.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout_at;
use tracing::warn;
use trellis_cluster::ClusterContext;
use trellis_consensus::{Consensus, time};

use crate::context::NodeContext;

/// A clock step is recorded within this time. If all nodes crash sooner, it counts as downtime.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Never returns.
pub(crate) async fn maintain_clock(
    context: Arc<NodeContext>,
    consensus: Consensus,
    cluster: Arc<ClusterContext>,
) {
    let clock = &context.clock;
    let mut is_failing = false;
    loop {
        update_peers(&context, &consensus);
        // Calendar time relies on its previous value while a node is down, so that value must be
        // recent even if nothing has asked for the time.
        clock.calendar_ms();
        if let Some(checkpoint) = clock.due_checkpoint(context.settings.max_downtime) {
            let result = cluster.write_clock_checkpoint(checkpoint).await;
            clock.set_checkpoint(result.is_ok().then_some(checkpoint));
            if let Err(error) = &result
                && !is_failing
            {
                warn!(%error, "cannot store the clock checkpoint, which measures a later downtime");
            }
            is_failing = result.is_err();
        }
        let _ = timeout_at(
            time::next_tick(CHECK_INTERVAL),
            clock.estimate_reset.notified(),
        )
        .await;
    }
}

/// Tells the clock which other nodes are voters.
pub(crate) fn update_peers(context: &NodeContext, consensus: &Consensus) {
    let mut peers = consensus.membership().all_voters();
    // A node that is joining knows no voters yet, and must keep the readings from its hellos.
    if !peers.is_empty() {
        peers.remove(&context.node_id);
        context.clock.set_peers(peers);
    }
}
