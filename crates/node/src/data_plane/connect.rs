//! Opens the session of a beanstalkd connection, with a router if the cluster is sharded.

use std::sync::Arc;

use trellis_consensus::time;

use super::DataPlane;
use crate::{OpenSessionError, ReplySink, Session, groups::client::connect, session::SessionKind};

impl DataPlane {
    /// Opens a session for a beanstalkd connection, whose replies go to `sink`. In a sharded cluster, the session gets
    /// a router. Fails if the node is not serving clients or has reached its connection limit.
    pub fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<Session, OpenSessionError> {
        *self.0.last_arrival.lock() = Some(time::now());
        if let Some(table) = self.0.sharding.table() {
            return connect(self, table, sink);
        }
        Session::open(&self.0, SessionKind::Beanstalk, sink)
    }
}
