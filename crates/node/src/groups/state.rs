//! The sharding state that a node's sessions and tasks share.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use tokio::sync::watch;
use trellis_queue::{Machine, RoutingTable};
use trellis_types::GroupId;

use super::{
    link::{group_client::GroupClient, pool::LinkPool},
    notify::Notifier,
    outages::Outages,
};

/// A node's sharding state.
pub(crate) struct ShardingState {
    /// This node's group and the routing table, or `None` if the cluster is not sharded.
    pub(super) table: watch::Sender<Option<(GroupId, Arc<RoutingTable>)>>,
    pub(crate) notifier: Notifier,
    pub(super) links: LinkPool,
    pub(super) outages: Outages,
    pub(crate) client: Arc<GroupClient>,
    /// The number of clients that have a router.
    pub(super) routed_clients: AtomicU64,
    /// The number of those clients that are waiting for a job in several groups.
    pub(crate) multi_group_waiters: AtomicU64,
    /// The size of the lists of tubes that routers and links hold.
    pub(super) list_bytes: Arc<AtomicUsize>,
}

impl Default for ShardingState {
    fn default() -> Self {
        Self {
            table: watch::Sender::new(None),
            notifier: Notifier::default(),
            links: LinkPool::default(),
            outages: Outages::default(),
            client: Arc::default(),
            routed_clients: AtomicU64::new(0),
            multi_group_waiters: AtomicU64::new(0),
            list_bytes: Arc::default(),
        }
    }
}

impl ShardingState {
    /// Publishes the state machine's routing table if its version has changed. Returns true if it
    /// is the first table that this node has had.
    pub(crate) fn update_table(&self, machine: &Machine) -> bool {
        let Some(table) = machine.routing() else {
            return false;
        };
        let group = machine.group();
        let mut is_first = false;
        self.table.send_if_modified(|current| {
            let version = current.as_ref().map(|(_, table)| table.version);
            let changed = version != Some(table.version);
            if changed {
                is_first = current.is_none();
                self.client.retain_listed(table);
                *current = Some((group, Arc::new(table.clone())));
            }
            changed
        });
        is_first
    }

    pub(crate) fn table(&self) -> Option<(GroupId, Arc<RoutingTable>)> {
        self.table.borrow().clone()
    }

    pub(crate) fn version(&self) -> u64 {
        let table = self.table.borrow();
        table.as_ref().map_or(0, |(_, table)| table.version)
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<(GroupId, Arc<RoutingTable>)>> {
        self.table.subscribe()
    }

    /// Returns the number of clients that have a router. A router can outlive its session on this
    /// node.
    pub(crate) fn routed_clients(&self) -> u64 {
        self.routed_clients.load(Ordering::Relaxed)
    }

    pub(crate) fn multi_group_waiters(&self) -> u64 {
        self.multi_group_waiters.load(Ordering::Relaxed)
    }
}
