//! The handle through which a frontend drives one session.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use trellis_consensus::time;
use trellis_queue::{Command, ResumeCommand};
use trellis_types::{ConnectionId, ResumeRequest, SessionKey};

use crate::{
    ClientRights, OpenSessionError, PutTarget, ReplySink, SessionRequest,
    context::NodeContext,
    recent_clients::ActiveClient,
    reply_queue::ReplyQueue,
    router::{RouterHandle, RouterInput},
    session::{EndCause, SessionKind},
};

/// A frontend's handle to one session. Dropping it ends the session, including its blocked reserve
/// and its reservations.
///
/// The methods may be called from any task. Replies arrive at the session's [`ReplySink`].
pub struct Session {
    id: ConnectionId,
    reply_queue: Arc<ReplyQueue>,
    context: Arc<NodeContext>,
    /// In a sharded cluster, the channel to the client's router, which then receives all requests.
    routing: Option<RouterHandle>,
    /// In a sharded cluster, where the router sends puts.
    put_target: Option<Arc<Mutex<PutTarget>>>,
    /// What dropping the handle means.
    pub(crate) drop_cause: EndCause,
    /// The client is a proxy that has not ended its input, so it may resume the session after the
    /// handle is dropped.
    may_be_resumed: AtomicBool,
    /// See [`Self::expect_interruption`].
    expects_interruption: AtomicBool,
    /// Set once the client counts among the node's recent clients.
    active_client: OnceLock<ActiveClient>,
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
            put_target: None,
            drop_cause: EndCause::Disconnected,
            expects_interruption: AtomicBool::new(false),
            may_be_resumed: AtomicBool::new(false),
            active_client: OnceLock::new(),
        }
    }

    /// Opens a session of this `kind` on this node, whose replies go to `sink`.
    pub(crate) fn open(
        context: &Arc<NodeContext>,
        kind: SessionKind,
        sink: Arc<dyn ReplySink>,
    ) -> Result<Self, OpenSessionError> {
        let reply_queue = ReplyQueue::new(sink);
        let id = context.with_sessions(|table| table.open_session(kind, reply_queue.clone()))?;
        Ok(Self::new(id, reply_queue, context.clone()))
    }

    /// Creates a handle for a client whose requests go through a router.
    pub(crate) fn routed(
        id: ConnectionId,
        reply_queue: Arc<ReplyQueue>,
        context: Arc<NodeContext>,
        routing: RouterHandle,
        put_target: Arc<Mutex<PutTarget>>,
    ) -> Self {
        let mut session = Self::new(id, reply_queue, context);
        session.routing = Some(routing);
        session.put_target = Some(put_target);
        session
    }

    /// Returns the session's connection ID, which this process does not reuse.
    pub fn id(&self) -> ConnectionId {
        self.id
    }

    /// Submits requests in order, without waiting, and leaves `requests` empty.
    ///
    /// Replies that need neither the log nor a read may reach the sink before this returns.
    pub fn submit(&self, requests: &mut Vec<SessionRequest>) {
        if requests.is_empty() {
            return;
        }
        self.record_client(requests);
        if let Some(routing) = &self.routing {
            routing.send(RouterInput::Requests(std::mem::take(requests)));
            return;
        }
        let now = time::now();
        self.context
            .with_sessions(|table| table.submit(self.id, requests, now));
    }

    /// Adds a beanstalkd client to the recent clients at its first put or reserve.
    fn record_client(&self, requests: &[SessionRequest]) {
        let is_proxy = self.may_be_resumed.load(Ordering::Relaxed);
        if is_proxy || self.active_client.get().is_some() {
            return;
        }
        let mut stats = requests.iter().map(SessionRequest::stats);
        if stats.any(|stats| stats.marks_producer || stats.marks_worker) {
            self.active_client
                .get_or_init(|| self.context.recent_clients.add());
        }
    }

    /// Restricts the session to `rights`, in every group. This applies to a blocked reserve and to
    /// all requests that have not started. Until the first call, a session may do everything.
    pub fn set_rights(&self, rights: Arc<ClientRights>) {
        self.reply_queue.set_client(rights.clone());
        match &self.routing {
            Some(routing) => routing.send(RouterInput::Rights(rights)),
            None => self
                .context
                .with_sessions(|table| table.set_rights(self.id, rights)),
        }
    }

    /// Records that the client is `trellis proxy`. Unless [`Self::on_input_ended`] is called,
    /// dropping the handle then keeps the reservations for a while (ADR 0022).
    pub fn make_resumable(&self) -> SessionJobs {
        self.may_be_resumed.store(true, Ordering::Relaxed);
        self.context
            .with_sessions(|table| table.make_resumable(self.id));
        SessionJobs {
            id: self.id,
            context: self.context.clone(),
            routing: self.routing.clone(),
        }
    }

    /// Records that Trellis may close the client's connection, as a stopping proxy does. Unless
    /// [`Self::on_input_ended`] is called, dropping the handle then keeps the reservations as the
    /// failure of a node does (ADR 0021).
    pub fn expect_interruption(&self) {
        self.expects_interruption.store(true, Ordering::Relaxed);
    }

    /// Returns the request that moves the resumable session `key` to this session.
    pub fn resume_request(&self, key: SessionKey, request: ResumeRequest) -> SessionRequest {
        let resume = ResumeCommand {
            key,
            request,
            worker: self.reply_queue.worker(),
        };
        SessionRequest::Command(Box::new(Command::Resume(Box::new(resume))))
    }

    /// Returns whether the session's pipeline has room for more requests (design 11).
    pub fn may_read(&self) -> bool {
        !self.reply_queue.is_full()
    }

    /// Waits until [`Self::may_read`] is true. The caller should watch the socket for a hang-up
    /// meanwhile.
    pub async fn wait_readable(&self) {
        while !self.may_read() {
            self.reply_queue.wait_not_full().await;
        }
    }

    /// Returns where the session's puts go, as of its latest reply.
    pub fn put_target(&self) -> PutTarget {
        let target = self.put_target.as_ref();
        target.map_or(PutTarget::Local, |target| *target.lock())
    }

    /// Reports that the client has half-closed, although some of its input is still unread. A
    /// blocked reserve is canceled, and later reserves do not block.
    pub fn on_hang_up(&self) {
        if let Some(routing) = &self.routing {
            return routing.send(RouterInput::HungUp);
        }
        let now = time::now();
        self.context
            .with_sessions(|table| table.on_hang_up(self.id, now));
    }

    /// Reports that the client has half-closed and that all its requests are submitted. They are
    /// executed without blocking, and then the sink is closed. Later requests are dropped.
    pub fn on_input_ended(&self) {
        self.may_be_resumed.store(false, Ordering::Relaxed);
        self.expects_interruption.store(false, Ordering::Relaxed);
        if let Some(routing) = &self.routing {
            return routing.send(RouterInput::HalfClosed);
        }
        let now = time::now();
        self.context
            .with_sessions(|table| table.on_input_ended(self.id, now));
    }
}

/// Tells another task whether a [`Session`] has reservations.
pub struct SessionJobs {
    id: ConnectionId,
    context: Arc<NodeContext>,
    routing: Option<RouterHandle>,
}

impl SessionJobs {
    /// Returns whether the session has a reservation in another group. One that has expired is
    /// noticed only by a later call.
    pub async fn any_remote(&self) -> bool {
        let Some(routing) = &self.routing else {
            return false;
        };
        let (sender, has_remote_jobs) = oneshot::channel();
        routing.send(RouterInput::CheckRemoteJobs(sender));
        has_remote_jobs.await != Ok(false)
    }

    /// Returns whether the session has a reservation in this node's group.
    pub fn any_local(&self) -> bool {
        let mut without_jobs = vec![self.id];
        self.context.retain_without_jobs(&mut without_jobs);
        without_jobs.is_empty()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let interruption = if *self.expects_interruption.get_mut() {
            Some(EndCause::ByCluster)
        } else {
            self.may_be_resumed.get_mut().then_some(EndCause::Detached)
        };
        if let Some(cause) = interruption {
            if let Some(routing) = &self.routing {
                routing.send(RouterInput::Interrupted(cause));
            }
            self.context
                .with_sessions(|table| table.interrupt(self.id, cause));
        }
        if let Some(routing) = &self.routing {
            return routing.send(RouterInput::Disconnected);
        }
        self.context
            .with_sessions(|table| table.end(self.id, self.drop_cause));
    }
}
