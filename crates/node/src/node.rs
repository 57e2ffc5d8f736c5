use std::sync::Arc;

use tokio::sync::watch;

use crate::{ClusterHandle, DataPlane, OpenSessionError, ReplySink, ServingState, Session};

/// A node as its doors see it. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    data_plane: DataPlane,
    cluster: ClusterHandle,
}

impl Node {
    pub(crate) fn new(data_plane: DataPlane, cluster: ClusterHandle) -> Self {
        Self {
            data_plane,
            cluster,
        }
    }

    /// Whether clients are served: doors listen only while it is `Open`.
    pub fn serving_state(&self) -> watch::Receiver<ServingState> {
        self.data_plane.serving_state()
    }

    /// Whether the door that clients come through is open: while it is not, the node is not ready.
    pub fn set_listening(&self, is_listening: bool) {
        self.data_plane.set_listening(is_listening);
    }

    /// A new client.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the node does not serve, or has as many clients as it may have.
    pub fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<Session, OpenSessionError> {
        self.data_plane.connect(sink)
    }

    /// Whether puts of this node's clients get `DRAINING` (SIGUSR1).
    pub fn drain_puts(&self, enabled: bool) {
        self.data_plane.drain_puts(enabled);
    }

    /// Sessions, origin and leading.
    pub fn data_plane(&self) -> &DataPlane {
        &self.data_plane
    }

    /// How this node is, and what can be changed in its cluster.
    pub fn cluster(&self) -> &ClusterHandle {
        &self.cluster
    }
}
