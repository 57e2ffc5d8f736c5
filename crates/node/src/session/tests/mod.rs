//! Tests of the session table against the real state machine, with a manual clock and no tasks.

mod cleanup;
mod delivery_leases;
mod dismissal;
mod drain;
mod kicks;
mod pipelines;
mod random;
mod restricted;
mod sessions;
mod tube_refs;
mod unsent_jobs;
mod without_a_majority;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use trellis_consensus::{BodyStore, PinnedBody};
use trellis_limits::Budget;
use trellis_queue::{Entry, EntryContent, FEATURE_LEVEL, LeaderCommand, Machine, Setting};
use trellis_rpc::codec::decode_batch;
use trellis_types::{
    ConnectionId, Epoch, IncarnationId, JobId, NodeId, Priority, Seconds, SessionId, Timestamp,
    TubeName,
};
use trellis_wire::beanstalk::{ProtocolError, Request};

use super::{
    AppliedEntry, DeliveryLease, PendingRead, ReadQuery, SessionKind, SessionTable,
    read::RightsCheck,
};
use crate::{CloseReason, ReplySink, SessionReply, SessionRequest, reply_queue::ReplyQueue};

pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// One node's session table and state machine. The test acts as the leader and decides what enters
/// the log.
pub(crate) struct SessionFixture {
    pub(crate) table: SessionTable,
    pub(crate) machine: Machine,
    pub(crate) now: Instant,
    pub(crate) cluster_time_ms: u64,
    /// The batches that were sent to the leader and are not committed yet.
    pub(super) uncommitted: Vec<Bytes>,
    /// The number of commands in committed batches, including internal ones such as tube
    /// references.
    pub(super) logged_commands: usize,
    pub(super) reads: Vec<PendingRead>,
}

/// A test client, which records its replies as text.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) id: ConnectionId,
    received: Arc<Mutex<Vec<String>>>,
    pub(super) reply_queue: Arc<ReplyQueue>,
}

struct RecordingSink(Arc<Mutex<Vec<String>>>);

impl ReplySink for RecordingSink {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        self.0
            .lock()
            .extend(replies.drain(..).map(|reply| format_reply(&reply)));
    }

    fn close(&self, reason: CloseReason) {
        self.0.lock().push(format!("closed: {reason:?}"));
    }
}

pub(crate) struct NoBodies;

impl BodyStore for NoBodies {
    fn history(&self, _: &Machine) -> Box<dyn trellis_consensus::HistorySource> {
        Box::new(std::collections::BTreeMap::new())
    }

    fn pin_body(&self, _: JobId, _: u32) -> PinnedBody {
        PinnedBody::from_bytes(Bytes::new())
    }
}

pub(crate) fn format_reply(reply: &SessionReply) -> String {
    match reply {
        SessionReply::Inserted(job) => format!("inserted {job}"),
        SessionReply::Reserved { job, .. } => format!("reserved {job}"),
        SessionReply::Found { job, .. } => format!("found {job}"),
        SessionReply::Using(tube) => format!("using {tube}"),
        SessionReply::Watching(count) => format!("watching {count}"),
        SessionReply::Tubes(tubes) => {
            let names: Vec<&str> = tubes.iter().map(TubeName::as_str).collect();
            names.join(",")
        }
        SessionReply::Invalid(error) => format!("{error:?}"),
        other => format!("{other:?}"),
    }
}

pub(crate) fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid tube name")
}

pub(crate) fn put(body: &'static str) -> Request {
    Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Bytes::from_static(body.as_bytes()),
    }
}

pub(super) const RESERVE: Request = Request::Reserve;
pub(super) const POLL: Request = Request::ReserveWithTimeout(Seconds(0));

impl SessionFixture {
    /// Creates node 1 at the newest feature level, with an open incarnation and a delivery lease
    /// that never ends.
    pub(crate) fn new() -> Self {
        let mut fixture = Self::without_lease();
        fixture.grant_endless_lease(1);
        fixture
    }

    pub(super) fn without_lease() -> Self {
        let mut fixture = Self {
            table: SessionTable::new(Budget::new(1024), COMMIT_TIMEOUT, 100),
            machine: Machine::new(),
            // The offset ensures that subtracting a timeout from `now` cannot underflow.
            now: Instant::now() + Duration::from_secs(1_000),
            cluster_time_ms: 1_000,
            uncommitted: Vec::new(),
            logged_commands: 0,
            reads: Vec::new(),
        };
        fixture.apply_leader_command(LeaderCommand::Set(Setting::FeatureLevel(FEATURE_LEVEL)));
        fixture.table.begin_opening(Self::incarnation(1));
        fixture.apply_leader_command(LeaderCommand::OpenIncarnation(Self::incarnation(1)));
        fixture
    }

    fn grant_endless_lease(&mut self, epoch: u64) {
        let lease = DeliveryLease {
            term: 1,
            expiry: Timestamp(u64::MAX),
        };
        self.table
            .extend_delivery_lease(Self::incarnation(epoch), lease, self.now);
    }

    pub(super) fn incarnation(epoch: u64) -> IncarnationId {
        IncarnationId {
            node: NodeId(1),
            epoch: Epoch(epoch),
        }
    }

    /// Starts an incarnation, and applies the leader's command that opens it.
    pub(super) fn open_incarnation(&mut self, epoch: u64) {
        self.table.begin_opening(Self::incarnation(epoch));
        self.apply_leader_command(LeaderCommand::OpenIncarnation(Self::incarnation(epoch)));
        self.grant_endless_lease(epoch);
    }

    pub(crate) fn apply_leader_command(&mut self, command: LeaderCommand) {
        self.apply(EntryContent::Leader(vec![command]));
    }

    /// Makes the table accept sessions again, as another node of its group would.
    pub(crate) fn forget_drain(&mut self) {
        self.table.drain = None;
    }

    pub(super) fn connect(&mut self) -> Client {
        self.connect_as(SessionKind::Beanstalk)
    }

    pub(super) fn connect_as(&mut self, kind: SessionKind) -> Client {
        let received = Arc::new(Mutex::new(Vec::new()));
        let reply_queue = ReplyQueue::new(Arc::new(RecordingSink(received.clone())));
        let id = self
            .table
            .open_session(kind, reply_queue.clone())
            .expect("a session");
        Client {
            id,
            received,
            reply_queue,
        }
    }

    /// Submits requests from a client in one call, as if they had arrived in one read.
    pub(super) fn send(
        &mut self,
        client: &Client,
        requests: impl IntoIterator<Item = impl Into<SessionRequest>>,
    ) {
        let mut requests: Vec<SessionRequest> = requests.into_iter().map(Into::into).collect();
        self.table.submit(client.id, &mut requests, self.now);
        self.run_effects();
    }

    pub(super) fn half_close(&mut self, client: &Client) {
        self.table.on_input_ended(client.id, self.now);
        self.run_effects();
    }

    pub(super) fn disconnect(&mut self, client: &Client) {
        self.table.disconnect(client.id);
        self.run_effects();
    }

    /// Advances both clocks by `ms` and runs the table's timers. Nothing is sent or committed.
    pub(crate) fn advance(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
        self.cluster_time_ms += ms;
        self.table.check_timeouts(self.now);
        self.table.resume_throttled_kicks(self.now);
        self.run_effects();
    }

    /// Sends all batches that may be sent now, and returns their number.
    pub(super) fn send_batches(&mut self) -> usize {
        let before = self.uncommitted.len();
        if let super::Phase::Open(incarnation) = self.table.phase() {
            while let Some((_, bytes)) = self.table.send_next(incarnation) {
                self.uncommitted.push(bytes);
            }
        }
        self.uncommitted.len() - before
    }

    /// Commits the sent batches as one entry, and applies it.
    pub(super) fn commit(&mut self) {
        let batches = self
            .uncommitted
            .drain(..)
            .map(|bytes| decode_batch(bytes).expect("a batch"))
            .collect::<Vec<_>>();
        self.logged_commands += batches.iter().map(|batch| batch.items.len()).sum::<usize>();
        self.apply(EntryContent::Batches(batches));
    }

    /// Sends and commits batches until none is left, then fires the timers that are due.
    pub(crate) fn commit_all(&mut self) {
        while self.send_batches() > 0 || !self.uncommitted.is_empty() {
            self.commit();
        }
        self.tick();
    }

    /// Applies ticks until no timer of the state machine is due.
    pub(super) fn tick(&mut self) {
        while self
            .machine
            .next_due()
            .is_some_and(|due| due <= Timestamp(self.cluster_time_ms))
        {
            self.apply_leader_command(LeaderCommand::Tick);
        }
    }

    pub(super) fn apply(&mut self, content: EntryContent) {
        let outcome = self.machine.apply(&Entry {
            timestamp: Timestamp(self.cluster_time_ms),
            content,
        });
        self.machine
            .check()
            .expect("the state machine's invariants hold");
        let entry = AppliedEntry {
            term: 1,
            machine: &self.machine,
            bodies: &NoBodies,
            now: self.now,
        };
        self.table.on_changes(&outcome.changes, &self.machine);
        self.table.on_entry_applied(&outcome.events, &entry);
        self.run_effects();
    }

    /// Serves the pending reads from the current state, without a read index.
    pub(crate) fn serve_reads(&mut self) {
        for read in std::mem::take(&mut self.reads) {
            let reply = match &read.query {
                ReadQuery::Poll(tubes) => {
                    let super::Phase::Open(incarnation) = self.table.phase() else {
                        continue;
                    };
                    let session = SessionId {
                        incarnation,
                        connection: read.connection,
                    };
                    if self.machine.would_reserve(tubes) || self.machine.has_reservations(session) {
                        self.table.submit_after_read(&read, self.now);
                        continue;
                    }
                    SessionReply::TimedOut
                }
                ReadQuery::Peek(job) => {
                    match self.machine.job(*job, Timestamp(self.cluster_time_ms)) {
                        Some(view) => SessionReply::Found {
                            job: view.id,
                            body: PinnedBody::from_bytes(Bytes::new()),
                        },
                        None => SessionReply::NotFound,
                    }
                }
                ReadQuery::Rights(RightsCheck::Job(job)) => {
                    let view = self.machine.job(*job, Timestamp(self.cluster_time_ms));
                    if self.table.on_job_checked(&read, view, self.now) {
                        self.table.refuse_job(&read, self.now);
                    }
                    continue;
                }
                ReadQuery::Rights(RightsCheck::Share(..)) => {
                    self.table.pass_check(&read, self.now);
                    continue;
                }
                ReadQuery::ListTubes => {
                    SessionReply::Tubes(self.machine.tubes().cloned().collect())
                }
                _ => SessionReply::NotFound,
            };
            self.table.complete_read(&read, reply, self.now);
        }
        self.run_effects();
    }

    /// Delivers the queued replies, and stores new reads for [`Self::serve_reads`].
    pub(crate) fn run_effects(&mut self) {
        let effects = self.table.take_effects();
        for reply_queue in effects.reply_queues {
            reply_queue.deliver();
        }
        self.reads.extend(effects.reads);
    }
}

impl Client {
    /// Returns the replies received since the last call.
    pub(super) fn take_replies(&self) -> Vec<String> {
        std::mem::take(&mut self.received.lock())
    }
}
