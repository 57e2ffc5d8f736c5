use std::{future::Future, sync::Arc};

use tokio::sync::watch;
use trellis_node::{Node, OpenSessionError, ReplySink, ServingState, Session, SessionRequest};

/// What the door needs of a node. [`Node`] is one; a script in the tests is another.
pub trait NodeHandle: Clone + Send + Sync + 'static {
    /// Its sessions.
    type Session: SessionHandle;

    /// Whether clients may come in.
    fn serving_state(&self) -> watch::Receiver<ServingState>;

    /// Whether clients can connect: said when all addresses are open, and when they close.
    fn set_listening(&self, _listening: bool) {}

    /// A session for a new connection.
    ///
    /// # Errors
    ///
    /// [`Refused`] when there are too many, or the door has just been closed.
    fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<Self::Session, OpenSessionError>;
}

/// What the door needs of a session; dropping it ends it.
pub trait SessionHandle: Send + Sync + 'static {
    /// Hands in commands, all that are at hand, in order.
    fn submit(&self, requests: &mut Vec<SessionRequest>);

    /// Whether more of this connection may be read.
    fn may_read(&self) -> bool;

    /// Waits until [`Self::may_read`].
    fn wait_readable(&self) -> impl Future<Output = ()> + Send;

    /// Waits until the node as a whole has room for about `bytes` more of a body. Sets nothing
    /// aside.
    fn wait_for_capacity(&self, bytes: usize) -> impl Future<Output = ()> + Send;

    /// The client has shut its sending side, though its input is not read to the end yet.
    fn on_hang_up(&self);

    /// The client has shut its sending side and all of its input is submitted.
    fn on_input_ended(&self);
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
}

impl SessionHandle for Session {
    fn submit(&self, requests: &mut Vec<SessionRequest>) {
        Session::submit(self, requests);
    }

    fn may_read(&self) -> bool {
        Session::may_read(self)
    }

    async fn wait_readable(&self) {
        Session::wait_readable(self).await;
    }

    async fn wait_for_capacity(&self, bytes: usize) {
        // Only a look at the bound, nothing is set aside: a client that announces much and sends
        // nothing must not keep anybody else waiting. What has arrived is in the door's budget.
        drop(Session::admit_body(self, bytes).await);
    }

    fn on_hang_up(&self) {
        Session::on_hang_up(self);
    }

    fn on_input_ended(&self) {
        Session::on_input_ended(self);
    }
}
