//! A property test with random clients and a log that loses, repeats and delays batches.
//!
//! It checks that each put takes effect at most once and agrees with its reply. Once the log has
//! caught up, every session must either have all its replies or be blocked, both locally and in the
//! state machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;
use trellis_types::{JobId, Seconds};

use super::*;
use crate::session::{Phase, pipeline::RequestState};

#[derive(Clone, Debug)]
enum Step {
    Connect,
    Send(usize, Vec<Operation>),
    /// The client half-closes, and the node notices before it has read all input.
    HangUp(usize),
    HalfClose(usize),
    Disconnect(usize),
    SendBatches,
    Commit,
    /// The leader fails and loses its uncommitted batches. A new stream resends them.
    LoseLeader,
    /// The stream breaks, but the leader keeps its batches, so they arrive twice.
    ResetStream,
    ServeReads,
    Advance(u64),
    /// The node fences itself and opens a new incarnation.
    Fence,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Put,
    Reserve,
    ReserveWithTimeout,
    Poll,
    Delete(u64),
    Release(u64),
    ReserveJob(u64),
    Use(u8),
    Watch(u8),
    Ignore(u8),
    Peek(u64),
    ListUsed,
    Quit,
}

fn tube_name(number: u8) -> TubeName {
    tube(["default", "a", "b"][usize::from(number % 3)])
}

impl Operation {
    fn request(self) -> Request {
        match self {
            // The sender replaces the priority with a unique tag.
            Self::Put => put("x"),
            Self::Reserve => RESERVE,
            Self::ReserveWithTimeout => Request::ReserveWithTimeout(Seconds(2)),
            Self::Poll => POLL,
            Self::Delete(job) => Request::Delete(JobId(job)),
            Self::Release(job) => Request::Release {
                job: JobId(job),
                priority: Priority(0),
                delay: Seconds(0),
            },
            Self::ReserveJob(job) => Request::ReserveJob(JobId(job)),
            Self::Use(number) => Request::Use(tube_name(number)),
            Self::Watch(number) => Request::Watch(tube_name(number)),
            Self::Ignore(number) => Request::Ignore(tube_name(number)),
            Self::Peek(job) => Request::Peek(JobId(job)),
            Self::ListUsed => Request::ListTubeUsed,
            Self::Quit => Request::Quit,
        }
    }
}

fn any_operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        6 => Just(Operation::Put),
        6 => Just(Operation::Reserve),
        2 => Just(Operation::ReserveWithTimeout),
        2 => Just(Operation::Poll),
        2 => (1_u64..9).prop_map(Operation::Delete),
        2 => (1_u64..9).prop_map(Operation::Release),
        1 => (1_u64..9).prop_map(Operation::ReserveJob),
        2 => any::<u8>().prop_map(Operation::Use),
        2 => any::<u8>().prop_map(Operation::Watch),
        2 => any::<u8>().prop_map(Operation::Ignore),
        1 => (1_u64..9).prop_map(Operation::Peek),
        1 => Just(Operation::ListUsed),
        1 => Just(Operation::Quit),
    ]
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => Just(Step::Connect),
        8 => (any::<usize>(), proptest::collection::vec(any_operation(), 1..6))
            .prop_map(|(client, operations)| Step::Send(client, operations)),
        1 => any::<usize>().prop_map(Step::HangUp),
        1 => any::<usize>().prop_map(Step::HalfClose),
        1 => any::<usize>().prop_map(Step::Disconnect),
        6 => Just(Step::SendBatches),
        6 => Just(Step::Commit),
        1 => Just(Step::LoseLeader),
        1 => Just(Step::ResetStream),
        3 => Just(Step::ServeReads),
        3 => (1_u64..3_000).prop_map(Step::Advance),
        1 => Just(Step::Advance(6_000)),
        1 => Just(Step::Fence),
    ]
}

struct RandomRun {
    fixture: SessionFixture,
    clients: Vec<TrackedClient>,
    epoch: u64,
    next_tag: u32,
    /// Maps the ID of each job to the tag of the put that created it.
    job_tags: BTreeMap<u64, u32>,
    last_scanned_job: u64,
    /// Maps the tag of each acknowledged put to the job ID in its reply.
    inserted: BTreeMap<u32, u64>,
    /// The tags of the puts that got `DRAINING`, and must therefore never take effect.
    withdrawn: BTreeSet<u32>,
}

struct TrackedClient {
    client: Client,
    /// One tag per unanswered request, in order. Requests other than puts have the tag 0.
    unanswered_tags: VecDeque<u32>,
    closed: bool,
}

impl RandomRun {
    fn new() -> Self {
        Self {
            fixture: SessionFixture::new(),
            clients: Vec::new(),
            epoch: 1,
            next_tag: 1,
            job_tags: BTreeMap::new(),
            last_scanned_job: 0,
            inserted: BTreeMap::new(),
            withdrawn: BTreeSet::new(),
        }
    }

    fn execute(&mut self, step: Step) {
        let count = self.clients.len().max(1);
        match step {
            Step::Connect => {
                if self.clients.len() < 6 {
                    self.clients.push(TrackedClient {
                        client: self.fixture.connect(),
                        unanswered_tags: VecDeque::new(),
                        closed: false,
                    });
                }
            }
            Step::Send(client, operations) => self.send(client % count, operations),
            Step::HalfClose(client) => {
                if let Some(test_client) = self.clients.get(client % count) {
                    self.fixture.half_close(&test_client.client.clone());
                }
            }
            Step::HangUp(client) => {
                if let Some(test_client) = self.clients.get(client % count) {
                    let now = self.fixture.now;
                    self.fixture.table.on_hang_up(test_client.client.id, now);
                    self.fixture.run_effects();
                }
            }
            Step::Disconnect(client) => {
                if client % count < self.clients.len() {
                    let test_client = self.clients.remove(client % count);
                    self.fixture.disconnect(&test_client.client);
                }
            }
            Step::SendBatches => {
                self.fixture.send_batches();
            }
            Step::Commit => self.fixture.commit(),
            Step::LoseLeader => self.fixture.uncommitted = self.inflight_bytes(),
            Step::ResetStream => {
                let resent = self.inflight_bytes();
                self.fixture.uncommitted.extend(resent);
            }
            Step::ServeReads => self.fixture.serve_reads(),
            Step::Advance(ms) => {
                self.fixture.advance(ms);
                self.fixture.tick();
            }
            Step::Fence => {
                self.fixture.table.fence(CloseReason::Fenced);
                self.fixture.run_effects();
                self.epoch += 1;
                self.fixture.open_incarnation(self.epoch);
            }
        }
        self.check_replies();
        self.check_jobs();
    }

    fn send(&mut self, index: usize, operations: Vec<Operation>) {
        let Some(test_client) = self.clients.get_mut(index) else {
            return;
        };
        let mut requests = Vec::new();
        for operation in operations {
            let mut request = operation.request();
            let mut tag = 0;
            if let Request::Put { priority, .. } = &mut request {
                tag = self.next_tag;
                *priority = Priority(tag);
                self.next_tag += 1;
            }
            test_client.unanswered_tags.push_back(tag);
            requests.push(request);
        }
        self.fixture.send(&test_client.client.clone(), requests);
    }

    fn inflight_bytes(&self) -> Vec<Bytes> {
        self.fixture
            .table
            .inflight_batches(SessionFixture::incarnation(self.epoch))
            .into_iter()
            .map(|(_, bytes)| bytes)
            .collect()
    }

    fn check_replies(&mut self) {
        for test_client in &mut self.clients {
            for reply in test_client.client.take_replies() {
                assert!(
                    !test_client.closed,
                    "{reply} arrived after the session was closed"
                );
                if reply.starts_with("closed") {
                    test_client.closed = true;
                    continue;
                }
                let tag = test_client
                    .unanswered_tags
                    .pop_front()
                    .expect("every reply has a request");
                if tag == 0 {
                    continue;
                }
                match reply.strip_prefix("inserted ") {
                    Some(id) => {
                        self.inserted.insert(tag, id.parse().expect("an id"));
                    }
                    None if reply == "Draining" => {
                        self.withdrawn.insert(tag);
                    }
                    None => assert_eq!(reply, "InternalError", "the answer to a put"),
                }
            }
        }
        self.clients.retain(|test_client| !test_client.closed);
    }

    /// Checks the jobs created since the last call, and compares all jobs with the replies to their
    /// puts.
    fn check_jobs(&mut self) {
        let total = self.fixture.machine.server().total_jobs;
        for id in self.last_scanned_job + 1..=total {
            // A job that was already deleted, or released with priority 0, has lost its tag.
            let view = self.fixture.machine.job(JobId(id), Timestamp(0));
            if let Some(tag) = view.map(|view| view.priority.0).filter(|tag| *tag > 0) {
                assert!(
                    self.job_tags.values().all(|recorded| *recorded != tag),
                    "put {tag} took effect twice"
                );
                assert!(!self.withdrawn.contains(&tag), "put {tag} was withdrawn");
                self.job_tags.insert(id, tag);
            }
        }
        self.last_scanned_job = total;
        for (tag, id) in &self.inserted {
            assert!(*id <= total, "job {id} was acknowledged but never created");
            if let Some(recorded) = self.job_tags.get(id) {
                assert_eq!(recorded, tag, "job {id} is another client's");
            }
        }
    }

    /// Commits everything, then checks that the session table and the state machine agree.
    fn check_quiescent(&mut self) {
        for _ in 0..1_000 {
            self.fixture.commit_all();
            self.fixture.serve_reads();
            self.check_replies();
            self.check_jobs();
            if self.fixture.reads.is_empty() && self.fixture.table.outstanding().1 == 0 {
                break;
            }
        }
        let table = &self.fixture.table;
        let machine = &self.fixture.machine;
        assert_eq!(
            table.phase(),
            Phase::Open(SessionFixture::incarnation(self.epoch))
        );
        assert_eq!(table.outstanding().1, 0, "batches are left");
        assert!(table.active_reads.is_empty());
        let mut waiting = 0;
        for session in table.sessions.values() {
            let unanswered: Vec<&RequestState> =
                session.slots.iter().map(|slot| &slot.state).collect();
            match unanswered.split_first() {
                None => {}
                Some((RequestState::Blocked, rest)) => {
                    waiting += 1;
                    // Requests that need no leader may already be done, and wait for their turn to
                    // be sent.
                    let is_inactive = |state: &&RequestState| {
                        matches!(state, RequestState::Queued | RequestState::Done(_))
                    };
                    assert!(rest.iter().all(is_inactive));
                }
                Some(_) => panic!("{:?} is stuck", session.id),
            }
            assert!(
                !session.input_ended,
                "half-closed session {:?} is still open",
                session.id
            );
            assert!(
                !session.has_hung_up || unanswered.is_empty(),
                "{:?} waits for a job",
                session.id
            );
            assert_eq!(session.may_be_blocked(), !unanswered.is_empty());
        }
        assert_eq!(
            machine.server().waiting,
            waiting,
            "the table and the state machine have the same number of blocked reserves"
        );
        for job in 1..=machine.server().total_jobs {
            if let Some(view) = machine.job(JobId(job), Timestamp(0))
                && let Some(holder) = view.holder
            {
                assert!(
                    table.sessions.contains_key(&holder.connection),
                    "job {job} is reserved by a session that has ended"
                );
            }
        }
        assert_eq!(table.outbound.batches.memory_bytes(), 0);

        // A node keeps idle references for a time.
        self.fixture.table.submit_all_cleanup();
        self.fixture.commit_all();
        let (table, machine) = (&self.fixture.table, &self.fixture.machine);
        for name in ["a", "b"] {
            let (using, watching) = table.tube_ref_counts(&tube(name));
            assert_eq!(
                machine.has_reference(SessionFixture::incarnation(self.epoch), &tube(name)),
                using + watching > 0,
                "references of {name}"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: std::env::var("PROPTEST_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(1_024),
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_request_is_eventually_answered_or_blocked(
        steps in proptest::collection::vec(any_step(), 1..80),
    ) {
        let mut run = RandomRun::new();
        for step in steps {
            run.execute(step);
        }
        run.check_quiescent();
    }
}
