//! The state that the queue workers of a node share: its HTTP client, delivery capacity and pool of
//! sessions.

use parking_lot::Mutex;
use tokio_util::task::TaskTracker;
use trellis_node::{DataPlane, Node, Worker};
use trellis_types::TubeName;

use super::{capacity::Capacity, config::WebhookConfig, delivery::WebhookClient};
use crate::{
    metrics::PushMetrics,
    outgoing::{self, OutgoingMode},
};

/// The maximum number of idle sessions that a node keeps for reuse.
const IDLE_SESSIONS_MAX: usize = 256;

/// The state that all queue workers share.
pub(crate) struct Shared {
    pub(crate) data_plane: DataPlane,
    pub(crate) node: Node,
    pub(crate) sender: WebhookClient,
    pub(crate) capacity: Capacity,
    pub(crate) metrics: PushMetrics,
    /// All tasks that pull or deliver messages.
    pub(crate) tasks: TaskTracker,
    /// Sessions that can be reused for a pull. All queues share one pool, because these sessions
    /// count toward the same limit as those of HTTP requests.
    idle_sessions: Mutex<Vec<Worker>>,
}

impl Shared {
    pub(crate) fn new(
        node: Node,
        sender: WebhookClient,
        metrics: PushMetrics,
        capacity: Capacity,
    ) -> Self {
        Self {
            data_plane: node.data_plane().clone(),
            node,
            sender,
            capacity,
            metrics,
            tasks: TaskTracker::new(),
            idle_sessions: Mutex::default(),
        }
    }

    /// Returns an idle or new session, or `None` if this node is not serving.
    pub(crate) fn session(&self) -> Option<Worker> {
        let idle = self.idle_sessions.lock().pop();
        idle.or_else(|| self.data_plane.worker().ok())
    }

    /// Keeps a session for reuse. It must hold no messages.
    pub(crate) fn reuse_session(&self, session: Worker) {
        let mut idle = self.idle_sessions.lock();
        if idle.len() < IDLE_SESSIONS_MAX {
            idle.push(session);
        }
    }

    pub(crate) fn close_idle_sessions(&self) {
        drop(std::mem::take(&mut *self.idle_sessions.lock()));
    }

    /// Returns the locally applied configuration of a queue, or `None` if nothing may be sent.
    pub(crate) fn config(&self, name: &TubeName) -> Option<WebhookConfig> {
        let cluster_id = self.node.cluster().cluster_id().unwrap_or_default();
        let queue = self.data_plane.with_machine(|machine| {
            let (queue, _) = machine.settings(name)?;
            (outgoing::mode(machine, &cluster_id) == OutgoingMode::On).then(|| queue.clone())
        });
        WebhookConfig::from_queue(&queue??)
    }
}
