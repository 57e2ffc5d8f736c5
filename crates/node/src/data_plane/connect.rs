//! Opens the session of a beanstalkd connection, with a router if the cluster is sharded, and tells
//! proxies whether to use this node.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use trellis_queue::Machine;
use trellis_types::GroupId;
use trellis_wire::beanstalk::proxy::Heartbeat;

use super::DataPlane;
use crate::{OpenSessionError, ReplySink, Session, groups::client::connect, session::SessionKind};

/// A node sends heartbeats to proxies until this long after its delivery lease has ended, which is
/// before the leader suspends it.
const HEARTBEAT_GRACE_MS: u64 = 500;

/// A draining node of a sharded cluster needs this long to end the reserves that are blocked in
/// other groups. If a proxy left earlier, it could miss a job that then counts as an attempt.
const ROUTED_LEAVE_DELAY: Duration = Duration::from_secs(1);

/// Whether `trellis proxy` can open or resume a session on this node (ADR 0022).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyStatus {
    /// The node cannot execute commands now, or is draining and has peers.
    Unavailable,
    Available {
        group: GroupId,
        heartbeat: Heartbeat,
        /// A proxy should prefer another node.
        is_slow: bool,
    },
}

impl DataPlane {
    pub fn proxy_status(&self) -> ProxyStatus {
        let must_leave = self.0.is_draining() && !self.0.is_single_node();
        match (self.with_machine(Machine::group), self.heartbeat()) {
            (Some(group), Some(heartbeat)) if !must_leave => ProxyStatus::Available {
                group,
                heartbeat,
                is_slow: self.is_slow(),
            },
            _ => ProxyStatus::Unavailable,
        }
    }

    /// Returns a heartbeat for proxies if this node can execute commands. A delivery lease shows
    /// that it hears a valid leader, that the leader hears it, and that it applies entries.
    pub fn heartbeat(&self) -> Option<Heartbeat> {
        let time = self.cluster_time()?;
        let recently = time.before_ms(HEARTBEAT_GRACE_MS);
        self.0
            .with_sessions(|sessions| sessions.leased_incarnation(recently))?;
        Some(Heartbeat {
            time,
            routing_version: self.0.sharding.version(),
        })
    }

    /// Resolves when a proxy that connected at `opened_at` should move its session to another node,
    /// because this one has begun to drain or has become slow.
    pub async fn wait_until_proxy_must_leave(&self, opened_at: Instant) {
        let draining = async {
            self.drain_guard().draining().await;
            if self.0.is_single_node() {
                std::future::pending::<()>().await;
            }
            if self.0.sharding.table().is_some() {
                tokio::time::sleep(ROUTED_LEAVE_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            () = draining => {}
            () = self.wait_until_dismissed(opened_at) => {}
        }
    }

    /// Opens a session for a beanstalkd connection, whose replies go to `sink`. In a sharded
    /// cluster, the session gets a router. Fails if the node is not serving clients or has reached
    /// its connection limit.
    pub fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<Session, OpenSessionError> {
        if let Some(table) = self.0.sharding.table() {
            return connect(self, table, sink);
        }
        Session::open(&self.0, SessionKind::Beanstalk, sink)
    }
}
