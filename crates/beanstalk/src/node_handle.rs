//! The traits through which the frontend uses a node, so that tests can substitute a fake.

use std::{future::Future, sync::Arc};

use tokio::{sync::watch, time::Instant};
use trellis_node::{
    BodyPool, ClientRights, Node, OpenSessionError, ProxyStatus, PutTarget, ReplySink,
    ServingState, Session, SessionJobs, SessionRequest,
};
use trellis_types::{ResumeRequest, SessionKey};
use trellis_wire::beanstalk::proxy::Heartbeat;

/// The operations that the frontend needs from a [`Node`].
pub trait NodeHandle: Clone + Send + Sync + 'static {
    type Session: SessionHandle;

    /// Subscribes to whether the node is serving clients.
    fn serving_state(&self) -> watch::Receiver<ServingState>;

    /// Reports whether all of the frontend's listeners are open. The node is not ready while they
    /// are not.
    fn set_listening(&self, _listening: bool) {}

    /// Opens a session for a new connection. This fails at the connection limit, or if the node is
    /// not serving clients.
    fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<Self::Session, OpenSessionError>;

    /// Returns the pool that grants the memory for the bodies of puts.
    fn body_pool(&self) -> &Arc<BodyPool>;

    /// Returns whether a proxy can use this node, and the ID of the node's cluster.
    fn proxy_status(&self) -> (ProxyStatus, Option<String>);

    /// Returns whether the cluster has a record of the resumable session `key`.
    fn has_resumable_session(&self, _key: SessionKey) -> bool {
        false
    }

    /// Returns a heartbeat for proxies if the node can execute commands.
    fn heartbeat(&self) -> Option<Heartbeat>;

    /// Resolves when a proxy that connected at `opened_at` should move its session to another node.
    fn wait_until_proxy_must_leave(&self, opened_at: Instant) -> impl Future<Output = ()> + Send;
}

/// The operations that the frontend needs from a [`Session`]. Dropping the handle ends the session.
pub trait SessionHandle: Send + Sync + 'static {
    /// Submits requests in order.
    fn submit(&self, requests: &mut Vec<SessionRequest>);

    /// Sets the client's rights. They apply to a blocked reserve and to all requests that have not
    /// started.
    fn set_rights(&self, rights: Arc<ClientRights>);

    /// Returns whether the frontend may read more requests from this connection.
    fn may_read(&self) -> bool;

    /// Waits until [`Self::may_read`] is true.
    fn wait_readable(&self) -> impl Future<Output = ()> + Send;

    /// Returns where the session's puts go, as of its latest reply.
    fn put_target(&self) -> PutTarget;

    /// Reports that the client has half-closed, although some of its input is still unread.
    fn on_hang_up(&self);

    /// Reports that the client has half-closed and that all its requests are submitted.
    fn on_input_ended(&self);

    /// Reports that the client is a proxy, which may resume the session elsewhere.
    fn make_resumable(&self) -> SessionJobs;

    /// Reports that Trellis may close the connection while the client is still working.
    fn expect_interruption(&self);

    /// Returns the request that moves the resumable session `key` to this session.
    fn resume_request(&self, key: SessionKey, request: ResumeRequest) -> SessionRequest;
}

impl NodeHandle for Node {
    type Session = Session;

    fn serving_state(&self) -> watch::Receiver<ServingState> {
        Node::serving_state(self)
    }

    fn set_listening(&self, listening: bool) {
        Node::set_listening(self, listening);
    }

    fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<Session, OpenSessionError> {
        Node::connect(self, sink)
    }

    fn body_pool(&self) -> &Arc<BodyPool> {
        self.data_plane().body_pool()
    }

    fn proxy_status(&self) -> (ProxyStatus, Option<String>) {
        (
            self.data_plane().proxy_status(),
            self.cluster().cluster_id(),
        )
    }

    fn has_resumable_session(&self, key: SessionKey) -> bool {
        self.data_plane()
            .with_machine(|machine| machine.has_resumable_session(key))
            .unwrap_or(false)
    }

    fn heartbeat(&self) -> Option<Heartbeat> {
        self.data_plane().heartbeat()
    }

    async fn wait_until_proxy_must_leave(&self, opened_at: Instant) {
        self.data_plane()
            .wait_until_proxy_must_leave(opened_at)
            .await;
    }
}

impl SessionHandle for Session {
    fn submit(&self, requests: &mut Vec<SessionRequest>) {
        Session::submit(self, requests);
    }

    fn set_rights(&self, rights: Arc<ClientRights>) {
        Session::set_rights(self, rights);
    }

    fn may_read(&self) -> bool {
        Session::may_read(self)
    }

    async fn wait_readable(&self) {
        Session::wait_readable(self).await;
    }

    fn put_target(&self) -> PutTarget {
        Session::put_target(self)
    }

    fn on_hang_up(&self) {
        Session::on_hang_up(self);
    }

    fn on_input_ended(&self) {
        Session::on_input_ended(self);
    }

    fn make_resumable(&self) -> SessionJobs {
        Session::make_resumable(self)
    }

    fn expect_interruption(&self) {
        Session::expect_interruption(self);
    }

    fn resume_request(&self, key: SessionKey, request: ResumeRequest) -> SessionRequest {
        Session::resume_request(self, key, request)
    }
}
