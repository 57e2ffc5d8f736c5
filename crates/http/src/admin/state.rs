//! The interface between the admin port and the rest of the process.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::{Arc, OnceLock},
};

use prometheus_client::registry::Registry;
use tokio::sync::watch;
use trellis_node::{Backups, ClusterHandle, Node};

use super::metrics::Metrics;

/// The state of the admin port. It exists before the node does, because opening storage can take
/// minutes.
#[derive(Clone)]
pub struct AdminState {
    /// The configured node name.
    pub name: String,
    /// The node, which is set once it has started.
    pub node: Arc<OnceLock<Node>>,
    /// Why the node is quarantined and what to do about it, if it is.
    pub quarantine: watch::Receiver<Option<String>>,
    /// Operations that the binary implements.
    pub actions: Arc<dyn AdminActions>,
    /// The source of backups.
    pub backups: Arc<dyn Backups>,
    /// The metrics of storage and node, once they have started.
    pub registry: Arc<OnceLock<Registry>>,
    /// Collects metrics at scrape time; `None` before the node has started.
    pub metrics: Arc<dyn Fn() -> Option<Metrics> + Send + Sync>,
    /// The main runtime.
    pub runtime: tokio::runtime::Handle,
}

/// Operations that the binary implements.
pub trait AdminActions: Send + Sync + 'static {
    /// Transfers leadership and closes the client ports. The process keeps running, so that probes
    /// can observe it.
    fn drain(&self) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Moves a quarantined node's data aside, so that it rejoins as a new member. Resolves to a
    /// description of the result.
    fn rebuild(&self) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;
}

impl AdminState {
    pub(crate) fn cluster(&self) -> Option<&ClusterHandle> {
        self.node.get().map(Node::cluster)
    }

    pub(crate) fn quarantine_reason(&self) -> Option<String> {
        self.quarantine.borrow().clone()
    }
}

impl fmt::Debug for AdminState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdminState")
            .field("node", &self.node.get().is_some())
            .finish_non_exhaustive()
    }
}
