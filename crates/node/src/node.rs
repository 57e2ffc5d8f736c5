//! The handle through which the frontends and the binary use a running node.

use std::sync::Arc;

use tokio::sync::watch;
use trellis_cluster::ClusterHandle;

use crate::{DataPlane, Groups, OpenSessionError, ReplySink, ServingState, Session};

/// A handle to a running node. Cloning it is cheap.
#[derive(Clone)]
pub struct Node {
    data_plane: DataPlane,
    cluster: ClusterHandle,
    groups: Groups,
}

impl Node {
    pub(crate) fn new(data_plane: DataPlane, cluster: ClusterHandle, groups: Groups) -> Self {
        Self {
            data_plane,
            cluster,
            groups,
        }
    }

    /// Watches whether this node serves clients. The beanstalkd frontend listens only while it
    /// does.
    pub fn serving_state(&self) -> watch::Receiver<ServingState> {
        self.data_plane.serving_state()
    }

    /// Records whether the beanstalkd frontend has opened its listeners. The node does not report
    /// itself as ready while this is false.
    pub fn set_listening(&self, is_listening: bool) {
        self.data_plane.set_listening(is_listening);
    }

    /// Opens a session for a beanstalkd connection, whose replies go to `sink`. Fails if the node
    /// is not serving clients or has reached its connection limit.
    pub fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<Session, OpenSessionError> {
        self.data_plane.connect(sink)
    }

    /// Enables or disables drain mode (SIGUSR1), in which this node replies `DRAINING` to puts.
    pub fn drain_puts(&self, enabled: bool) {
        self.data_plane.drain_puts(enabled);
    }

    /// Returns the half of the node that executes client commands and reads.
    pub fn data_plane(&self) -> &DataPlane {
        &self.data_plane
    }

    /// Returns the half of the node that reports its status and changes the membership.
    pub fn cluster(&self) -> &ClusterHandle {
        &self.cluster
    }

    /// Returns the interface to the other groups of a sharded cluster.
    pub fn groups(&self) -> &Groups {
        &self.groups
    }
}
