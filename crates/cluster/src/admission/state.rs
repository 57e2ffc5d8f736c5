//! The admission state that the peer server and the tasks share.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Instant,
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use trellis_consensus::{Membership, time};
use trellis_rpc::{
    Caller, ClusterId, Fingerprint, Identity, KnownPeer, Network, NodeSecret, Peers,
    SharedIdentity, pb,
};
use trellis_types::NodeId;

use super::table::PeerTable;
use crate::storage::IdentityRecord;

/// This node's secret, and the nodes that it admits.
pub(crate) struct AdmissionState {
    /// False if only this machine, or machines that the operator has chosen, can connect. The node
    /// then admits everyone. It still keeps the table, for a restart with other settings.
    is_enforced: bool,
    pub(crate) secret: NodeSecret,
    pub(crate) fingerprint: Fingerprint,
    /// The admitted nodes: a copy of those in `table`, for which callers can wait.
    pub(crate) known: watch::Sender<BTreeMap<NodeId, KnownPeer>>,
    pub(super) table: Mutex<PeerTable>,
    /// Connections that carry no secret, for dialing addresses at which anything may respond.
    pub(crate) anonymous: Peers,
    pub(super) network: Arc<dyn Network>,
    /// The clusters of the unknown callers since the last search.
    pub(super) wanted: Mutex<BTreeSet<Option<ClusterId>>>,
    pub(super) search_requested: Notify,
    /// When an operator last named a node, or else when this process started.
    pub(super) named_at: Mutex<Instant>,
    pub(super) refusal_logged_at: Mutex<Option<Instant>>,
    /// Keeps an older table from overwriting a newer one on disk.
    pub(super) save_lock: tokio::sync::Mutex<()>,
}

impl AdmissionState {
    pub(crate) fn new(
        stored: &IdentityRecord,
        listen: SocketAddr,
        network: Arc<dyn Network>,
    ) -> Self {
        let secret = stored.secret.unwrap_or_else(|| NodeSecret(rand::random()));
        let anonymous = SharedIdentity::new(Identity {
            cluster: ClusterId::NONE,
            node: NodeId::default(),
        });
        Self {
            is_enforced: !listen.ip().is_loopback() && !network.restricts_peers(),
            secret,
            fingerprint: secret.fingerprint(),
            known: watch::Sender::default(),
            table: Mutex::default(),
            anonymous: Peers::with_network(anonymous, network.clone()),
            network,
            wanted: Mutex::default(),
            search_requested: Notify::new(),
            named_at: Mutex::new(time::now()),
            refusal_logged_at: Mutex::default(),
            save_lock: tokio::sync::Mutex::new(()),
        }
    }

    /// Whether the caller is admitted now. So is a copy of this node, which has the same secret.
    pub(crate) fn admits(&self, caller: &Caller) -> bool {
        if !self.is_enforced || caller.fingerprint == Some(self.fingerprint) {
            return true;
        }
        let Some(fingerprint) = caller.fingerprint else {
            return false;
        };
        let known = self.known.borrow();
        known
            .get(&caller.node)
            .is_some_and(|peer| peer.fingerprint.is_none_or(|found| found == fingerprint))
    }

    /// Has the addresses dialed at which a node of `cluster` may be found. The cluster must be this
    /// node's, another shard, or `None`.
    pub(crate) fn request_search(&self, cluster: Option<ClusterId>) {
        self.wanted.lock().insert(cluster);
        self.search_requested.notify_one();
    }

    /// Returns the admitted nodes that a hello reply lists.
    pub(crate) fn peers_to_share(&self, membership: &Membership) -> Vec<pb::KnownPeer> {
        let known = self.known.borrow();
        known
            .values()
            .filter(|peer| peer.is_named || membership.members.contains_key(&peer.node))
            .map(Into::into)
            .collect()
    }

    /// Changes the table, and publishes the admitted nodes if they have changed.
    pub(super) fn update(&self, change: impl FnOnce(&mut PeerTable)) {
        let mut table = self.table.lock();
        change(&mut table);
        let has_changed = *self.known.borrow() != table.peers;
        if has_changed {
            self.known.send_replace(table.peers.clone());
        }
    }
}
