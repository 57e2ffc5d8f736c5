//! Keeps the node's secret and the admitted nodes in its data directory.

use std::{io, sync::Arc};

use tracing::warn;
use trellis_consensus::Membership;
use trellis_rpc::KnownPeer;

use super::old_peers;
use crate::{BootError, ClusterContext, IdentityChange};

/// Loads the admitted nodes, and stores the secret if it is new. This must precede the first call
/// to or from a peer. `membership` is the latest one in the log.
pub async fn load_admission(
    context: &ClusterContext,
    membership: &Membership,
) -> Result<(), BootError> {
    if context.admission.is_enforced {
        let stored = context.identity.get();
        let peers = match stored.secret {
            Some(_) => stored.known_peers,
            None => old_peers::assume_old(membership),
        };
        let others = peers.into_iter().filter(|peer| peer.node != context.id());
        let peers = others.map(|peer| (peer.node, peer)).collect();
        context.admission.update(|table| table.peers = peers);
    }
    save(context).await.map_err(BootError::Identity)
}

/// Stores the admitted nodes whenever they change. This is a task of its own, so that a slow disk
/// delays no admission. Never returns.
pub(crate) async fn save_changes(context: Arc<ClusterContext>) {
    let mut changes = context.admission.known.subscribe();
    loop {
        if let Err(error) = save(&context).await {
            warn!(%error, "cannot store the admitted nodes");
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Writes the secret and the admitted nodes, unless the disk has them already.
pub(super) async fn save(context: &ClusterContext) -> io::Result<()> {
    let admission = &context.admission;
    let _guard = admission.save_lock.lock().await;
    let peers: Vec<KnownPeer> = admission.known.borrow().values().cloned().collect();
    let stored = context.identity.get();
    if stored.secret == Some(admission.secret) && stored.known_peers == peers {
        return Ok(());
    }
    let change = IdentityChange::Admission(admission.secret, peers);
    context.update_identity(change).await
}
