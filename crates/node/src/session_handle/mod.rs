use std::{future::Future, sync::Arc};

use trellis_types::ConnectionId;

use crate::{
    BudgetPermit, ReplyQueue, SessionRequest,
    data_plane::NodeContext,
    groups::{RouterHandle, RouterInput},
};

/// One client of this node. Dropping it ends the session: its wait goes, its holds return.
///
/// All methods may be called from any task; the answers come on the connection's
/// [`ReplySink`](crate::ReplySink).
pub struct Session {
    id: ConnectionId,
    reply_queue: Arc<ReplyQueue>,
    context: Arc<NodeContext>,
    /// Once there are several groups.
    routing: Option<RouterHandle>,
    /// Whether dropping it means that its client has disconnected, which fails the messages that it holds.
    pub(crate) drop_is_disconnect: bool,
}

impl Session {
    pub(crate) fn new(
        id: ConnectionId,
        reply_queue: Arc<ReplyQueue>,
        context: Arc<NodeContext>,
    ) -> Self {
        Self {
            id,
            reply_queue,
            context,
            routing: None,
            drop_is_disconnect: true,
        }
    }

    /// A client whose commands go through a router.
    pub(crate) fn routed(
        id: ConnectionId,
        reply_queue: Arc<ReplyQueue>,
        context: Arc<NodeContext>,
        routing: RouterHandle,
    ) -> Self {
        Self {
            id,
            reply_queue,
            context,
            routing: Some(routing),
            drop_is_disconnect: true,
        }
    }

    /// Its number among this node's connections; never used again.
    pub fn id(&self) -> ConnectionId {
        self.id
    }

    /// Submits all whole commands of one read, in order, and leaves `calls` empty. What can be
    /// answered at once is delivered before this returns. Never waits.
    pub fn submit(&self, requests: &mut Vec<SessionRequest>) {
        if requests.is_empty() {
            return;
        }
        if let Some(routing) = &self.routing {
            routing.send(RouterInput::Requests(std::mem::take(requests)));
            return;
        }
        let now = crate::now();
        self.context
            .with_sessions(|table| table.submit(self.id, requests, now));
    }

    /// Whether more may be read from this connection now: its pipeline and the whole node have room
    /// (design 11).
    pub fn may_read(&self) -> bool {
        !self.reply_queue.is_full() && self.context.budget.has_capacity()
    }

    /// Returns when [`Self::may_read`] is true. The socket is to be watched for hang-up meanwhile.
    pub async fn wait_readable(&self) {
        while !self.may_read() {
            if self.reply_queue.is_full() {
                self.reply_queue.wait_not_full().await;
            } else {
                self.context.budget.wait_for_capacity().await;
            }
        }
    }

    /// Waits until a body of `bytes` may be read in. To be held until the put is submitted.
    pub fn admit_body(&self, bytes: usize) -> impl Future<Output = BudgetPermit> + Send + 'static {
        // A body that needed the whole budget would wait for ever behind small ones.
        let bytes = bytes.min(self.context.budget.max() / 2);
        self.context.budget.clone().admit(bytes)
    }

    /// The client shut its sending side, but its input is not read to the end yet: whoever of it
    /// waits for a job is answered now, and what is submitted from now on does not wait.
    pub fn on_hang_up(&self) {
        if let Some(routing) = &self.routing {
            return routing.send(RouterInput::HungUp);
        }
        let now = crate::now();
        self.context
            .with_sessions(|table| table.on_hang_up(self.id, now));
    }

    /// The client shut its sending side: what it has sent is carried out and answered, without
    /// waiting for jobs; then the sink is closed. Nothing may be submitted after it.
    pub fn on_input_ended(&self) {
        if let Some(routing) = &self.routing {
            return routing.send(RouterInput::HalfClosed);
        }
        let now = crate::now();
        self.context
            .with_sessions(|table| table.on_input_ended(self.id, now));
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(routing) = &self.routing {
            return routing.send(RouterInput::Disconnected);
        }
        self.context
            .with_sessions(|table| match self.drop_is_disconnect {
                true => table.disconnect(self.id),
                false => table.abandon(self.id),
            });
    }
}
