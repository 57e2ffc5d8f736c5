//! Keeps the node's secret and the admitted nodes in its data directory.

use std::{io, sync::Arc};

use tracing::warn;
use trellis_consensus::Membership;
use trellis_rpc::KnownPeer;

use crate::{BootError, ClusterContext, IdentityChange};

/// Loads the admitted nodes, and stores the secret if it is new. This must precede the first call
/// to or from a peer. `membership` is the latest one in the log.
pub async fn load_admission(
    context: &ClusterContext,
    membership: &Membership,
) -> Result<(), BootError> {
    let stored = context.identity.get();
    let mut peers = match stored.secret {
        Some(_) => stored.known_peers,
        None => members_without_fingerprints(membership),
    };
    peers.retain(|peer| {
        let is_member = membership.members.contains_key(&peer.node);
        peer.node != context.id() && (is_member || peer.fingerprint.is_some())
    });
    let peers = peers.into_iter().map(|peer| (peer.node, peer)).collect();
    context.admission.update(|table| table.peers = peers);
    save(context).await.map_err(BootError::Identity)
}

/// Returns the admitted nodes of a directory that was written before nodes had secrets. Its members
/// may have moved to addresses that this node cannot dial until they have announced them.
fn members_without_fingerprints(membership: &Membership) -> Vec<KnownPeer> {
    let members = membership.members.values();
    members
        .map(|member| KnownPeer {
            node: member.id,
            fingerprint: None,
            address: member.address.clone(),
            is_named: false,
        })
        .collect()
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
