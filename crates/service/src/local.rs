//! Commands and reads in this node's own group.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};
use trellis_api::{Code, Problem, RawRequest, Route, Workload, routes::ReadKind};
use trellis_node::{
    CommandError, DataPlane, ManagedCommand, MessageHistory, Node, PauseTube, PinnedBody,
    ServingState, SubmitError, Worker,
};
use trellis_push::{Push, Room};
use trellis_queue::{
    Command, Machine, RoutingTable,
    managed::{DocumentKind, MessageView, QueueError, QueueView, ReplaceDocument},
};
use trellis_types::{GroupId, JobId, Seconds, Timestamp, TubeName, limits};

use crate::{
    auth::{access::Caller, token_file::TokenRecord},
    budget::{Budget, Capacity, PAGE_BYTES, Permit, UNBUDGETED_BYTES},
    calendar::Calendar,
    error::{command_problem, document_problem, tube_limit_problem},
    history::cache::ScanCache,
    overload::Overload,
    pool::{Pool, Slot, Work},
    queues::totals::RecentTotals,
    visibility::Visibility,
};

/// How long a request waits for response memory before it is refused.
pub(crate) const RESPONSE_WAIT: Duration = Duration::from_secs(5);

/// The longest time that a step of a bulk action waits for storage to catch up. The wait is limited
/// because ordinary traffic may keep storage behind indefinitely.
const STORAGE_WAIT_MAX: Duration = Duration::from_secs(5);
const STORAGE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How often a request deletes finished schedules. Concurrent requests may take the room.
const ROOM_ATTEMPTS_MAX: usize = 5;

/// The queues of this group, without authorization or routing. Clones share one response budget.
#[derive(Clone)]
pub struct LocalQueues {
    shared: Arc<Shared>,
    /// The client whose concurrency limits in the [`Pool`] apply to work done through this handle.
    client: String,
    /// The token whose share of memory and disk applies to jobs stored through this handle.
    limited_token: Option<Arc<TokenRecord>>,
    /// Determines which concurrency limit applies when this handle reads bodies or history.
    read_kind: ReadKind,
    visibility: Visibility,
}

struct Shared {
    node: Arc<OnceLock<Node>>,
    push: Arc<OnceLock<Push>>,
    capacity: Capacity,
    responses: Budget,
    remote_lists: Budget,
    waits: Budget,
    connections: Budget,
    pool: Pool,
    scan_cache: ScanCache,
    recent_totals: RecentTotals,
    price_per_million: Option<f64>,
    /// When the latest successful [`LocalQueues::catch_up_shared`] started its round trip.
    last_catch_up: Mutex<Option<Instant>>,
}

/// A consistent view of the replicated state.
pub struct StateView<'a> {
    /// The state machine.
    pub machine: &'a Machine,
    /// The cluster time.
    pub now: Timestamp,
    pub(crate) visibility: &'a Visibility,
    data_plane: &'a DataPlane,
}

impl StateView<'_> {
    pub(crate) fn calendar(&self) -> Calendar {
        Calendar::at(self.data_plane, self.now)
    }

    /// Returns a message as the caller [may see it](Visibility::redact).
    pub(crate) fn message(&self, job: JobId) -> Option<MessageView> {
        let view = self.machine.message(job)?;
        Some(self.visibility.redact(&view).into_owned())
    }

    /// Pairs each message with its [body](Self::body).
    pub(crate) fn with_bodies(&self, messages: Vec<MessageView>) -> Vec<(MessageView, PinnedBody)> {
        let pin = |message| {
            let body = self.body(&message);
            (message, body)
        };
        messages.into_iter().map(pin).collect()
    }

    /// Returns a handle that keeps the message's body readable even if the message is deleted.
    pub(crate) fn body(&self, message: &MessageView) -> PinnedBody {
        self.data_plane
            .pin_body(message.job, message.body_bytes)
            .without_trailer(message.trailer_bytes)
    }
}

impl LocalQueues {
    /// `node` and `push` are set once the node has started.
    pub(crate) fn new(
        node: Arc<OnceLock<Node>>,
        push: Arc<OnceLock<Push>>,
        price_per_million: Option<f64>,
        capacity: Capacity,
    ) -> Self {
        let shared = Arc::new(Shared {
            price_per_million,
            node,
            push,
            capacity,
            responses: Budget::new(capacity.share_bytes),
            remote_lists: Budget::with_shares(capacity.share_bytes / 2, 1),
            waits: Budget::new(capacity.waits),
            // A client's share is 7/8 of the connections, because all workers often use the same
            // token.
            connections: Budget::new(capacity.connections - capacity.connections / 8),
            pool: Pool::new(capacity),
            scan_cache: ScanCache::new(capacity),
            recent_totals: RecentTotals::default(),
            last_catch_up: Mutex::default(),
        });
        Self {
            shared,
            client: "this node".to_owned(),
            limited_token: None,
            read_kind: ReadKind::Scan,
            visibility: Visibility::default(),
        }
    }

    /// Returns a handle whose scans and bulk actions count toward the concurrency limits of
    /// `caller`, and whose new jobs count toward its share.
    #[must_use]
    pub fn for_client(&self, caller: &Caller) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            client: caller.budget_owner(),
            limited_token: caller.limited_token(),
            read_kind: ReadKind::Scan,
            visibility: Visibility::default(),
        }
    }

    /// As [`Self::for_client`], for one API request.
    pub(crate) fn for_request(&self, caller: &Caller, route: &Route, raw: &RawRequest) -> Self {
        let mut local = self.for_client(caller);
        local.read_kind = ReadKind::of(route, raw);
        // Commands such as send and pull never return another queue's messages, so they need no
        // redaction. Skipping it avoids cloning `caller`.
        if route.workload != Workload::Command {
            local.visibility = Visibility::of(caller);
        }
        local
    }

    /// Waits for a slot in which this client may read bodies or history.
    pub(crate) async fn read_slot(&self) -> Result<Slot, Problem> {
        self.slot(Work::Read(self.read_kind)).await
    }

    /// Waits until the concurrency limits allow this client to start `work`.
    pub(crate) async fn slot(&self, work: Work) -> Result<Slot, Problem> {
        self.shared.pool.reserve(&self.client, work).await
    }

    pub(crate) fn scan_cache(&self) -> &ScanCache {
        &self.shared.scan_cache
    }

    pub(crate) fn recent_totals(&self) -> &RecentTotals {
        &self.shared.recent_totals
    }

    /// Waits until this node's storage has caught up, and it is this client's turn for bulk work.
    pub(crate) async fn bulk_slot(&self) -> Result<Slot, Problem> {
        let (data_plane, start) = (self.node()?.data_plane(), Instant::now());
        let slot = self.slot(Work::Bulk).await?;
        while data_plane.has_storage_backlog() && start.elapsed() < STORAGE_WAIT_MAX {
            sleep(STORAGE_POLL_INTERVAL).await;
        }
        Ok(slot)
    }

    pub(crate) fn price_per_million(&self) -> Option<f64> {
        self.shared.price_per_million
    }

    /// Returns the node, or an error if it has not started.
    pub fn node(&self) -> Result<&Node, Problem> {
        let starting = || Problem::new(Code::NotServing, "the node is starting or quarantined");
        self.shared.node.get().ok_or_else(starting)
    }

    /// Returns the calendar for a state that was read at the cluster time `now`.
    pub fn calendar(&self, now: Timestamp) -> Result<Calendar, Problem> {
        Ok(Calendar::at(self.node()?.data_plane(), now))
    }

    /// Returns this node's group and the routing table, or `None` if there is only one group.
    pub(crate) fn routing(&self) -> Option<(GroupId, Arc<RoutingTable>)> {
        self.shared.node.get()?.groups().routing()
    }

    /// Whether there is more than one group.
    pub fn has_groups(&self) -> bool {
        self.routing().is_some()
    }

    pub(crate) fn push(&self) -> Result<&Push, Problem> {
        let starting = || Problem::new(Code::NotServing, "the node is starting or quarantined");
        self.shared.push.get().ok_or_else(starting)
    }

    /// Submits one command to this group's log, and returns its reply.
    pub async fn execute<C: ManagedCommand>(&self, command: C) -> Result<C::Reply, Problem> {
        let (node, command) = (self.node()?, command.into_command());
        // A node that has not learned of a move's placement may lack its hold too (ADR 0044).
        if self.adds_jobs_to_foreign_tube(&command) {
            Box::pin(self.catch_up()).await?;
        }
        let _claim = match &self.limited_token {
            Some(token) => node
                .data_plane()
                .claim_storage(&token.name, &token.permissions, &command)
                .await
                .map_err(|error| Problem::new(Code::QueueFull, error.to_string()))?,
            None => None,
        };
        let is_document = matches!(command, Command::ReplaceDocument(_));
        C::result(node.data_plane().submit(command).await).map_err(|error| match error {
            error if is_document => document_problem(error),
            CommandError::Refused(QueueError::TooMany) => self.queue_limit_problem(),
            error @ CommandError::Refused(QueueError::StorageLow) => {
                self.with_space_of_failed_jobs(command_problem(error))
            }
            error => command_problem(error),
        })
    }

    /// Adds to the refusal of a job that failed jobs take the disk space, if they do.
    pub(crate) fn with_space_of_failed_jobs(&self, problem: Problem) -> Problem {
        let take_space = self.read_local(|replica| {
            let machine = replica.machine;
            machine.server().puts_refused && machine.notable_failed_job_bytes().is_some()
        });
        if take_space.unwrap_or(false) {
            problem.with_remark("failed jobs take disk space, which `trellis queues dismiss` frees")
        } else {
            problem
        }
    }

    /// Whether this node's routing table assigns the tube of a put or send to another group.
    fn adds_jobs_to_foreign_tube(&self, command: &Command) -> bool {
        let tube = match command {
            Command::Put { tube, .. } => tube,
            Command::Send(send) => &send.tube,
            _ => return false,
        };
        self.routing()
            .is_some_and(|(home, table)| table.owner(tube) != home)
    }

    /// Names the limit at which the state machine has refused a new queue.
    fn queue_limit_problem(&self) -> Problem {
        let problem = self.read_local(|replica| {
            let tubes_max = replica.machine.tubes_max();
            if replica.machine.server().tubes >= tubes_max {
                tube_limit_problem(tubes_max)
            } else {
                QueueError::TooMany.into()
            }
        });
        problem.unwrap_or_else(|problem| problem)
    }

    /// Runs `create`. If it lacks memory or reaches a limit, deletes the oldest finished schedules
    /// that occupy `room` and runs it again.
    pub(crate) async fn with_room<T, F: Future<Output = Result<T, Problem>>>(
        &self,
        room: Room,
        create: impl Fn() -> F,
    ) -> Result<T, Problem> {
        for _ in 0..ROOM_ATTEMPTS_MAX {
            let refusal = match create().await {
                Err(problem) if problem.code() == Code::MemoryFull => problem,
                result => return result,
            };
            let Ok(push) = self.push() else {
                return Err(refusal);
            };
            let deleted = push.delete_finished_schedules(room).await;
            if !deleted.map_err(command_problem)? {
                return Err(refusal);
            }
        }
        create().await
    }

    /// Opens a session on which pulls can run. Dropping the session returns its reserved messages
    /// to their queues.
    pub fn open_worker(&self) -> Result<Worker, Problem> {
        self.node()?
            .data_plane()
            .worker()
            .map_err(|refused| command_problem(SubmitError::from(refused)))
    }

    /// Whether this node is serving clients. It stops some time after it loses contact with a
    /// majority of its group.
    pub(crate) fn is_serving(&self) -> bool {
        let is_open =
            |node: &Node| matches!(*node.serving_state().borrow(), ServingState::Open { .. });
        self.node().is_ok_and(is_open)
    }

    /// Whether this node refuses all commands. A stopping node does so shortly before
    /// [`Self::closed`] resolves.
    pub fn refuses_requests(&self) -> bool {
        let node = self.node().ok();
        node.is_none_or(|node| node.data_plane().refuses_requests())
    }

    /// The maximum size of a body that is sent through the HTTP API.
    pub fn message_bytes_max(&self) -> usize {
        let configured = self
            .node()
            .map(|node| node.data_plane().settings().body_bytes_max);
        (configured.unwrap_or_default() as usize).max(trellis_types::limits::MESSAGE_BODY_BYTES_MAX)
    }

    /// Resolves when this node stops serving clients.
    pub async fn closed(&self) {
        let Ok(node) = self.node() else { return };
        let is_closed = |state: &ServingState| matches!(state, ServingState::Closed { .. });
        // An error means that the node is gone.
        let _ = node.serving_state().wait_for(is_closed).await;
    }

    /// Pauses a queue or plain tube; 0 seconds resumes it.
    pub async fn pause(&self, queue: &TubeName, delay: Seconds) -> Result<(), Problem> {
        let lasting = delay.0 > 0;
        if self
            .execute(PauseTube {
                tube: queue.clone(),
                delay,
                lasting,
            })
            .await?
        {
            Ok(())
        } else {
            Err(Problem::no_queue(queue.as_str()))
        }
    }

    /// Looks up a queue or plain tube with a linearizable read. Also returns the cluster time.
    pub async fn queue(&self, name: &TubeName) -> Result<(Option<QueueView>, Timestamp), Problem> {
        let tube = name.clone();
        let (view, now) = self
            .read_linearizable(move |replica| {
                (replica.machine.queue(&tube, replica.now), replica.now)
            })
            .await?;
        let is_unused = self.is_unused(name).await?;
        Ok((view.filter(|_| !is_unused), now))
    }

    /// Reads a queue or plain tube with a linearizable read. Fails if `read` finds nothing or the
    /// tube is unused.
    pub(crate) async fn read_queue<R: Send + 'static>(
        &self,
        name: &TubeName,
        read: impl FnOnce(&StateView<'_>) -> Option<R> + Send + 'static,
    ) -> Result<R, Problem> {
        match self.read_linearizable(read).await? {
            Some(result) if !self.is_unused(name).await? => Ok(result),
            _ => Err(Problem::no_queue(name.as_str())),
        }
    }

    /// Returns whether the tube should be reported as nonexistent, because no client uses it and it
    /// remains only until the nodes release their references to it. A tube counts as in use if a
    /// worker polls it as one of several tubes.
    async fn is_unused(&self, name: &TubeName) -> Result<bool, Problem> {
        let data_plane = self.node()?.data_plane();
        let unused = data_plane.unused_tubes(Some(name)).await;
        let is_hidden = self.read_local(|replica| unused.hides(replica.machine, name))?;
        Ok(is_hidden && data_plane.pollers(Some(name)).await.0.is_empty())
    }

    /// Waits until this node has applied every write acknowledged so far.
    pub async fn catch_up(&self) -> Result<Timestamp, Problem> {
        self.node()?
            .data_plane()
            .catch_up()
            .await
            .map_err(command_problem)
    }

    /// Replaces a document, or removes it if `value` is `None`, provided that it still has
    /// `version`. Version 0 means that the document must not exist.
    pub async fn replace_document(
        &self,
        kind: DocumentKind,
        name: &str,
        version: u64,
        value: Option<Bytes>,
    ) -> Result<(), Problem> {
        let replace = ReplaceDocument {
            kind,
            name: name.to_owned(),
            version,
            value,
            send: None,
        };
        let replace = || self.execute(replace.clone());
        self.with_room(Room::Document, replace).await.map(drop)
    }

    /// Reads a state that includes every write acknowledged so far.
    pub async fn read_linearizable<R: Send + 'static>(
        &self,
        read: impl FnOnce(&StateView<'_>) -> R + Send + 'static,
    ) -> Result<R, Problem> {
        self.read_after(self.catch_up().await?, read).await
    }

    /// As [`Self::read_linearizable`], for a read that examines many messages or queues.
    pub async fn read_page<R: Send + 'static>(
        &self,
        read: impl FnOnce(&StateView<'_>) -> R + Send + 'static,
    ) -> Result<R, Problem> {
        self.read_page_after(self.catch_up().await?, read).await
    }

    /// Like [`Self::read_page`], but does not catch up with the leader again. `at` is the cluster
    /// time that the request's earlier [`Self::catch_up`] returned.
    pub(crate) async fn read_page_after<R: Send + 'static>(
        &self,
        at: Timestamp,
        read: impl FnOnce(&StateView<'_>) -> R + Send + 'static,
    ) -> Result<R, Problem> {
        let slot = self.slot(Work::Page).await?;
        self.read_after(at, move |replica| {
            let _slot = slot;
            read(replica)
        })
        .await
    }

    async fn read_after<R: Send + 'static>(
        &self,
        at: Timestamp,
        read: impl FnOnce(&StateView<'_>) -> R + Send + 'static,
    ) -> Result<R, Problem> {
        let data_plane = self.node()?.data_plane().clone();
        let visibility = self.visibility.clone();
        // Reads and `apply` share a lock, so this may block.
        let reading = trellis_node::blocking(move || {
            Ok(data_plane.with_machine(|machine| {
                let now = at.max(machine.now());
                let data_plane = &data_plane;
                read(&StateView {
                    machine,
                    now,
                    visibility: &visibility,
                    data_plane,
                })
            }))
        });
        let result = reading.await.map_err(|_| Problem::unexpected())?;
        result.ok_or_else(|| Problem::new(Code::NotServing, "the node is starting"))
    }

    /// Runs `read_state` as a linearizable read, then passes its result to `read`, together with
    /// the message history up to that state. `read` runs on a thread that may block.
    pub(crate) async fn read_history<S: Send + 'static, R: Send + 'static>(
        &self,
        read_state: impl FnOnce(&StateView<'_>) -> S + Send + 'static,
        read: impl FnOnce(S, &MessageHistory) -> io::Result<R> + Send + 'static,
    ) -> Result<R, Problem> {
        let data_plane = self.node()?.data_plane();
        let at = self.catch_up().await?;
        let slot = self.read_slot().await?;
        let shared_plane = data_plane.clone();
        let visibility = self.visibility.clone();
        let found = data_plane.read_with_history(move |machine| {
            let (now, data_plane) = (at.max(machine.now()), &shared_plane);
            read_state(&StateView {
                machine,
                now,
                visibility: &visibility,
                data_plane,
            })
        });
        let stopping = || Problem::new(Code::NotServing, "the node is stopping");
        let (state, reader) = found.await.ok_or_else(stopping)?;
        slot.run(move |slot| read(state, &reader.before_each_record(move || slot.take_turn())))
            .await
    }

    /// As [`Self::catch_up`], but concurrent callers share one round trip. This bounds the load
    /// from unauthenticated requests, whose token lookups end up here.
    pub(crate) async fn catch_up_shared(&self) -> Result<(), Problem> {
        let requested = Instant::now();
        let mut last = self.shared.last_catch_up.lock().await;
        if last.is_some_and(|started| started >= requested) {
            return Ok(());
        }
        let started = Instant::now();
        self.catch_up().await?;
        *last = Some(started);
        Ok(())
    }

    /// Reads this node's state, which may be stale. `read` must be quick, because it blocks
    /// `apply`.
    pub fn read_local<R>(&self, read: impl FnOnce(&StateView<'_>) -> R) -> Result<R, Problem> {
        let data_plane = self.node()?.data_plane();
        let clock = data_plane.cluster_time().unwrap_or_default();
        let result = data_plane.with_machine(|machine| {
            let now = clock.max(machine.now());
            read(&StateView {
                machine,
                now,
                visibility: &self.visibility,
                data_plane,
            })
        });
        result.ok_or_else(|| Problem::new(Code::NotServing, "the node is starting"))
    }

    /// The feature level that this node has applied.
    pub(crate) fn feature_level(&self) -> Result<u32, Problem> {
        self.read_local(|replica| replica.machine.feature_level())
    }

    /// The number of messages in all states of a queue or plain tube, as this node has applied
    /// them.
    pub fn backlog(&self, name: &TubeName) -> Option<u64> {
        let view = self
            .read_local(|replica| replica.machine.tube(name, replica.now))
            .ok()??;
        Some(view.ready + view.delayed + view.reserved + view.buried)
    }

    /// If `problem` says that the queue `name` does not exist, but a plain tube has that name,
    /// returns an error that says so. Otherwise returns `problem` unchanged.
    pub(crate) async fn explain_plain_tube(&self, problem: Problem, name: &str) -> Problem {
        let is_about_name = problem.code() == Code::QueueNotFound && problem.field().is_none();
        if is_about_name
            && let Ok(tube) = TubeName::parse(name.as_bytes())
            && self.backlog(&tube).is_some()
            && let Ok((Some(view), _)) = self.queue(&tube).await
            && view.managed.is_none()
        {
            Problem::plain_tube(name)
        } else {
            problem
        }
    }

    /// Whether the queue's history would store the whole text of an error.
    pub(crate) fn keeps_full_errors(&self, queue: &TubeName) -> bool {
        let keeps = |view: &StateView<'_>| view.machine.history(queue).is_some();
        self.read_local(keeps).unwrap_or(false)
    }

    /// Reports that this node may have kept a message of `queue` from its worker, or a worker from
    /// settling one. The affected deliveries then do not count as failures when they time out (ADR
    /// 0015).
    pub(crate) fn report_incident(&self, queue: &TubeName) {
        if let Ok(node) = self.node() {
            node.data_plane().report_queue_incident(queue);
        }
    }

    /// Reserves memory for a response from `queue` until the client has received it.
    pub async fn reserve_memory(&self, queue: &str, bytes: usize) -> Result<Permit, Problem> {
        if let Some(permit) = self.try_reserve_memory(queue, bytes) {
            return Ok(permit);
        }
        let permit = self
            .shared
            .responses
            .reserve(queue, bytes, RESPONSE_WAIT)
            .await;
        permit.ok_or_else(|| Overload::Responses.refuse(&format_args!("queue {queue}")))
    }

    /// The budget for large lists from other groups. No forwarded request needs it, so two groups
    /// cannot wait for each other.
    pub(crate) fn remote_list_budget(&self) -> &Budget {
        &self.shared.remote_lists
    }

    /// Reserves memory for a list before it is built. All clients use one share for each `list`, so
    /// a list that exceeds a share exists only once at a time.
    pub(crate) async fn reserve_list_memory(
        &self,
        list: &str,
        bytes: usize,
    ) -> Result<Permit, Problem> {
        // The limit on concurrent reads covers a small list, so it need not wait for pulls.
        if bytes <= PAGE_BYTES {
            return Ok(Permit::default());
        }
        let permit = self
            .shared
            .responses
            .reserve(list, bytes, RESPONSE_WAIT)
            .await;
        permit.ok_or_else(|| Overload::Responses.refuse(&list))
    }

    /// As [`Self::reserve_memory`], for messages that are being delivered. Their processing timeout
    /// keeps running during a wait, so a wait is reported as an incident (ADR 0015).
    pub async fn reserve_delivery_memory(
        &self,
        queue: &TubeName,
        bytes: usize,
    ) -> Result<Permit, Problem> {
        if let Some(permit) = self.try_reserve_memory(queue.as_str(), bytes) {
            return Ok(permit);
        }
        self.report_incident(queue);
        self.reserve_memory(queue.as_str(), bytes).await
    }

    fn try_reserve_memory(&self, queue: &str, bytes: usize) -> Option<Permit> {
        match bytes {
            ..=UNBUDGETED_BYTES => Some(Permit::default()),
            _ => self.shared.responses.try_reserve(queue, bytes),
        }
    }

    /// The limit on the total size of the bodies in one pull. Several pulls must fit into a queue's
    /// share of the response budget.
    pub fn pulled_bytes_max(&self) -> u64 {
        limits::PULLED_BYTES_MAX.min(self.shared.capacity.share_bytes as u64 / 4)
    }

    /// Counts one long poll or subscription against the caller's limit.
    pub fn reserve_wait(&self, caller: &Caller) -> Result<Permit, Problem> {
        if !caller.may_wait() {
            return Err(Overload::Connections.refuse(&caller.address()));
        }
        let permit = self.shared.waits.try_reserve(&caller.budget_owner(), 1);
        permit.ok_or_else(|| Overload::Waits.refuse(&caller.address()))
    }

    /// Reserves the caller's connection for a long poll or a WebSocket, which may hold it
    /// indefinitely.
    pub fn reserve_connection(&self, caller: &Caller) -> Result<Permit, Problem> {
        let permit = self
            .shared
            .connections
            .try_reserve(&caller.budget_owner(), 1);
        (permit.filter(|_| caller.may_wait()))
            .ok_or_else(|| Overload::Connections.refuse(&caller.address()))
    }
}
