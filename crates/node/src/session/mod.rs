use std::{future::Future, sync::Arc};

use trellis_types::ConnectionId;

use crate::{
    Admitted, Call, Line,
    core::Inner,
    groups::{Event, Routing},
};

/// One client of this node. Dropping it ends the session: its wait goes, its holds return.
///
/// All methods may be called from any task; the answers come on the connection's
/// [`ReplySink`](crate::ReplySink).
pub struct Session {
    id: ConnectionId,
    line: Arc<Line>,
    core: Arc<Inner>,
    /// Once there are several groups.
    routing: Option<Routing>,
    /// Whether dropping it means that its client has disconnected, which fails the messages that it holds.
    pub(crate) blames_client: bool,
}

impl Session {
    pub(crate) fn new(id: ConnectionId, line: Arc<Line>, core: Arc<Inner>) -> Self {
        Self {
            id,
            line,
            core,
            routing: None,
            blames_client: true,
        }
    }

    /// A client whose commands go through a router.
    pub(crate) fn routed(
        id: ConnectionId,
        line: Arc<Line>,
        core: Arc<Inner>,
        routing: Routing,
    ) -> Self {
        Self {
            id,
            line,
            core,
            routing: Some(routing),
            blames_client: true,
        }
    }

    /// Its number among this node's connections; never used again.
    pub fn id(&self) -> ConnectionId {
        self.id
    }

    /// Submits all whole commands of one read, in order, and leaves `calls` empty. What can be
    /// answered at once is delivered before this returns. Never waits.
    pub fn submit(&self, calls: &mut Vec<Call>) {
        if calls.is_empty() {
            return;
        }
        if let Some(routing) = &self.routing {
            routing.tell(Event::Calls(std::mem::take(calls)));
            return;
        }
        let now = crate::now();
        self.core
            .with_origin(|origin| origin.submit(self.id, calls, now));
    }

    /// Whether more may be read from this connection now: its pipeline and the whole node have room
    /// (design 11).
    pub fn may_read(&self) -> bool {
        !self.line.is_full() && self.core.budget.has_room()
    }

    /// Returns when [`Self::may_read`] is true. The socket is to be watched for hang-up meanwhile.
    pub async fn wait_readable(&self) {
        while !self.may_read() {
            if self.line.is_full() {
                self.line.readable().await;
            } else {
                self.core.budget.room().await;
            }
        }
    }

    /// Waits until a body of `bytes` may be read in. To be held until the put is submitted.
    pub fn admit_body(&self, bytes: usize) -> impl Future<Output = Admitted> + Send + 'static {
        // A body that needed the whole budget would wait for ever behind small ones.
        let bytes = bytes.min(self.core.budget.max() / 2);
        self.core.budget.clone().admit(bytes)
    }

    /// The client shut its sending side, but its input is not read to the end yet: whoever of it
    /// waits for a job is answered now, and what is submitted from now on does not wait.
    pub fn hung_up(&self) {
        if let Some(routing) = &self.routing {
            return routing.tell(Event::HungUp);
        }
        let now = crate::now();
        self.core.with_origin(|origin| origin.hung_up(self.id, now));
    }

    /// The client shut its sending side: what it has sent is carried out and answered, without
    /// waiting for jobs; then the sink is closed. Nothing may be submitted after it.
    pub fn half_closed(&self) {
        if let Some(routing) = &self.routing {
            return routing.tell(Event::HalfClosed);
        }
        let now = crate::now();
        self.core
            .with_origin(|origin| origin.half_closed(self.id, now));
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(routing) = &self.routing {
            return routing.tell(Event::Gone);
        }
        self.core.with_origin(|origin| match self.blames_client {
            true => origin.disconnect(self.id),
            false => origin.abandon(self.id),
        });
    }
}
