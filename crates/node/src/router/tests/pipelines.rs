//! A randomized test of one router. Its client sends mixed batches, while the node to which it
//! forwards drains, stalls or is lost, and tubes move. Every reply must be that of a sequential
//! [`Model`], and must arrive in time.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IteratorRandom as _};
use trellis_types::{GroupId, JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::Request;

use super::{
    HOME, REMOTE, ShardedFixture,
    model::{Job, Model},
    seeds, watch_only,
};
use crate::session::tests::{COMMIT_TIMEOUT, tube};

const TUBES: [&str; 4] = ["default", "here", "away.a", "away.b"];

const POLL: Request = Request::ReserveWithTimeout(Seconds(0));

const STEP_MS: u64 = 50;
const STEPS: usize = 1_200;

/// What a reply may take beyond its bound: a reconnection, and a few steps of a drain.
const SLACK: Duration = Duration::from_millis(600);

/// How long a reserve may wait while a draining node waits for its client's job.
const DRAIN_REPLY_MAX: Duration = Duration::from_millis(1_600);

/// The time between two faults, in which the router notices that the first has ended.
const RECOVERY: Duration = Duration::from_millis(1_200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultKind {
    /// The relay drains until the client has no job there.
    Drain,
    /// The relay's replies are delayed.
    Stall,
    /// The relay's replies are delayed, and then its link breaks.
    Freeze,
    /// The link breaks, and no node of the group accepts another.
    Outage,
    /// An empty tube moves to the other group, which the router learns late.
    Move,
}

#[derive(Clone, Copy, Debug)]
struct Fault {
    kind: FaultKind,
    start: Instant,
    end: Instant,
}

struct Scenario {
    fixture: ShardedFixture,
    random: StdRng,
    model: Model,
    client: usize,
    owners: BTreeMap<&'static str, GroupId>,
    unanswered: VecDeque<Request>,
    /// When the first unanswered command became the first.
    first_since: Instant,
    /// The earliest time at which the timeout of the first unanswered reserve can have started.
    reserve_since: Instant,
    /// The current or latest fault.
    fault: Option<Fault>,
    is_fault_active: bool,
    /// Whether a reserve has failed, so that its job may still arrive.
    has_failed_reserve: bool,
    priorities: u32,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut fixture = ShardedFixture::new();
        let random = StdRng::seed_from_u64(seed);
        let owners = TUBES.map(|name| {
            (
                name,
                if name.starts_with("away") {
                    REMOTE
                } else {
                    HOME
                },
            )
        });
        Self {
            client: fixture.connect(),
            first_since: fixture.now(),
            reserve_since: fixture.now(),
            fixture,
            random,
            model: Model::new(),
            owners: owners.into(),
            unanswered: VecDeque::new(),
            fault: None,
            is_fault_active: false,
            has_failed_reserve: false,
            priorities: 0,
        }
    }

    fn run(&mut self) {
        // Otherwise few clients would depend only on the other group.
        if self.random.random() {
            let mut batch = watch_only(&["away.a"]);
            batch.push(Request::Use(tube("away.a")));
            self.send(batch);
        }
        for step in 0.. {
            let is_calm = !self.is_disturbed_since(self.fixture.now());
            if step >= STEPS && self.unanswered.is_empty() && self.fixture_is_responsive() {
                return self.compare_jobs();
            }
            if self.is_fault_active {
                self.end_fault_if_due();
            } else if is_calm && step < STEPS && self.random.random_ratio(1, 40) {
                self.start_fault();
            } else if self.unanswered.front() == Some(&Request::Reserve) && is_calm {
                self.put_from_another_client();
            }
            if self.unanswered.is_empty() && step < STEPS && self.random.random_ratio(1, 3) {
                self.send_batch();
            }
            self.check_replies();
            self.fixture.advance(STEP_MS);
            self.check_replies();
            if self.fixture.clients[self.client].is_closed {
                return;
            }
            self.check_wait();
        }
    }

    fn fixture_is_responsive(&self) -> bool {
        !self.fixture.remote_is_stalled && !self.fixture.remote_is_unreachable
    }

    fn send_batch(&mut self) {
        let length = [1, 1, 2, 3, 6, 10][self.random.random_range(0..6)];
        let batch: Vec<_> = (0..length).flat_map(|_| self.draw_commands()).collect();
        self.send(batch);
    }

    fn send(&mut self, batch: Vec<Request>) {
        println!("sends {batch:?}");
        self.unanswered.extend(batch.clone());
        self.first_since = self.fixture.now();
        self.reserve_since = self.fixture.now();
        self.fixture.send(self.client, batch);
    }

    fn draw_commands(&mut self) -> Vec<Request> {
        let tube = tube(TUBES[self.random.random_range(0..TUBES.len())]);
        let job = self.model.jobs.keys().copied().choose(&mut self.random);
        let job = job.unwrap_or(JobId(999));
        let priority = self.draw_priority();
        let command = match self.random.random_range(0..27) {
            0..5 => put(priority, [0, 0, 100_000][self.random.random_range(0..3)]),
            5..8 => Request::Delete(job),
            8 => return vec![Request::ReserveJob(job), Request::Bury { job, priority }],
            9 => Request::ReserveJob(job),
            10 => Request::Release {
                job,
                priority,
                delay: Seconds(0),
            },
            11 => Request::Bury { job, priority },
            12 => Request::Touch(job),
            13 => Request::KickJob(job),
            14 => Request::Kick { bound: 100 },
            15 => Request::Peek(job),
            16 => return vec![POLL; 3],
            17 | 18 => Request::ReserveWithTimeout(Seconds(
                [0, 1, 3, 7, 12][self.random.random_range(0..5)],
            )),
            19 => Request::Reserve,
            20 | 21 => Request::Use(tube),
            22 | 23 => Request::Watch(tube),
            24 => Request::Ignore(tube),
            25 => Request::ListTubes,
            _ => Request::ListTubeUsed,
        };
        vec![command]
    }

    fn draw_priority(&mut self) -> Priority {
        self.priorities += 1;
        Priority(self.random.random_range(0..1_000) * 100_000 + self.priorities)
    }

    /// Sometimes gives a job to a client that would otherwise wait forever.
    fn put_from_another_client(&mut self) {
        if !self.random.random_ratio(1, 30) {
            return;
        }
        let tube = self
            .model
            .watched
            .iter()
            .choose(&mut self.random)
            .expect("a tube")
            .clone();
        let priority = self.draw_priority();
        let producer = self.fixture.connect();
        self.fixture.send(
            producer,
            [Request::Use(tube.clone()), put(priority, 0), Request::Quit],
        );
        let replies = self.fixture.take_replies(producer);
        println!("another client hears {replies:?}");
        self.add_job(&replies[1], tube, priority, "ready");
        self.first_since = self.fixture.now();
    }

    fn add_job(&mut self, reply: &str, tube: TubeName, priority: Priority, state: &'static str) {
        let id = reply
            .strip_prefix("inserted ")
            .and_then(|id| id.parse().ok());
        let id = JobId(id.unwrap_or_else(|| panic!("a put got {reply}")));
        let previous = self.model.jobs.insert(
            id,
            Job {
                tube,
                state,
                priority,
            },
        );
        assert!(previous.is_none(), "{id} was assigned twice");
    }

    fn start_fault(&mut self) {
        use FaultKind::{Drain, Freeze, Move, Outage, Stall};
        let kind = [Drain, Drain, Stall, Freeze, Outage, Move][self.random.random_range(0..6)];
        let ms = match kind {
            Drain => 0,
            Move => self.random.random_range(0..500),
            // An error is neither required nor forbidden close to the commit timeout.
            Stall | Freeze | Outage => {
                [0, 300, 2_300, 4_000, 7_000][self.random.random_range(0..5)]
            }
        };
        println!("{kind:?} starts, for {ms} ms");
        let start = self.fixture.now();
        self.fault = Some(Fault {
            kind,
            start,
            end: start + Duration::from_millis(ms),
        });
        self.is_fault_active = true;
        self.has_failed_reserve = false;
        match kind {
            Drain => self.fixture.drain_relay(),
            Stall | Freeze => self.fixture.remote_is_stalled = true,
            Outage => {
                self.fixture.remote_is_unreachable = true;
                self.fixture.break_session(self.client, REMOTE);
            }
            Move => self.move_empty_tube(),
        }
    }

    fn move_empty_tube(&mut self) {
        let name = TUBES[self.random.random_range(0..TUBES.len())];
        if self.model.jobs.values().any(|job| job.tube == tube(name)) {
            return;
        }
        let owner = self.owners.get_mut(name).expect("a tube");
        *owner = if *owner == HOME { REMOTE } else { HOME };
        println!("{name} moves to group {owner}");
        let rules: Vec<_> = self.owners.clone().into_iter().collect();
        self.fixture.clients[self.client].is_frozen = true;
        self.fixture.set_rules(&rules);
        self.fixture.clients[self.client].is_frozen = false;
    }

    fn end_fault_if_due(&mut self) {
        let now = self.fixture.now();
        let fault = self.fault.as_mut().expect("a fault");
        if self.fixture.relay_is_draining {
            // The process stops at the timeout of its drain.
            if now < fault.start + Duration::from_secs(30) {
                return;
            }
            self.fixture.break_session(self.client, REMOTE);
        } else if now < fault.end {
            return;
        }
        println!("{:?} ends", fault.kind);
        fault.end = now;
        self.is_fault_active = false;
        if fault.kind == FaultKind::Freeze {
            self.fixture.break_session(self.client, REMOTE);
        }
        self.fixture.remote_is_stalled = false;
        self.fixture.remote_is_unreachable = false;
        let table = self.fixture.groups[&HOME]
            .machine
            .routing()
            .expect("a table");
        let router = &mut self.fixture.clients[self.client].router;
        if router.table_version() != table.version {
            router.update_table(Arc::new(table.clone()));
        }
        self.fixture.run_until_idle();
    }

    /// Returns the latest fault, if it or the recovery from it has lasted beyond `time`.
    fn fault_since(&self, time: Instant) -> Option<Fault> {
        self.fault
            .filter(|fault| self.is_fault_active || time < fault.end + RECOVERY)
    }

    fn is_disturbed_since(&self, time: Instant) -> bool {
        self.fault_since(time).is_some()
    }

    fn holds_remote_job(&self) -> bool {
        let mut jobs = self.model.jobs.iter();
        jobs.any(|(id, job)| job.state == "reserved" && id.group() == REMOTE)
    }

    /// Whether a draining relay waits for the client's job, and so refuses its reserves.
    fn is_refused(&self) -> bool {
        let fault = self.fault_since(self.fixture.now());
        fault.is_some_and(|fault| fault.kind == FaultKind::Drain) && self.holds_remote_job()
    }

    fn needs_remote(&self, command: &Request) -> bool {
        let is_remote = |tube: &TubeName| self.owners[tube.as_str()] == REMOTE;
        match command {
            Request::Put { .. } | Request::Kick { .. } => is_remote(&self.model.used),
            Request::Reserve | Request::ReserveWithTimeout(_) => {
                self.model.watched.iter().any(is_remote) || self.holds_remote_job()
            }
            Request::Delete(job)
            | Request::Release { job, .. }
            | Request::Bury { job, .. }
            | Request::Touch(job)
            | Request::KickJob(job)
            | Request::ReserveJob(job)
            | Request::Peek(job) => job.group() == REMOTE,
            _ => *command == Request::ListTubes,
        }
    }

    /// Whether a reserve has waited for its timeout, or for `limit`. Other commands need not wait.
    fn has_waited(&self, command: &Request, limit: Duration) -> bool {
        let timeout = match command {
            Request::Reserve => Duration::MAX,
            Request::ReserveWithTimeout(Seconds(timeout)) => Duration::from_secs((*timeout).into()),
            _ => Duration::ZERO,
        };
        self.fixture.now() - self.reserve_since >= timeout.min(limit)
    }

    /// Fails if the first unanswered command is late.
    fn check_wait(&self) {
        let now = self.fixture.now();
        let Some(command) = self.unanswered.front() else {
            return;
        };
        let fault = self.fault_since(self.first_since);
        if let Some(fault) = fault
            && self.fixture.relay_is_draining
            && self.is_refused()
        {
            let waited = now - fault.start.max(self.first_since);
            assert!(waited <= DRAIN_REPLY_MAX, "{command:?} holds up a drain");
        }
        let due_at = match command {
            Request::Reserve
                if self.is_disturbed_since(now) || self.model.next_job(|_| true).is_none() =>
            {
                return;
            }
            Request::ReserveWithTimeout(Seconds(timeout)) => {
                self.first_since + Duration::from_secs((*timeout).into())
            }
            _ => self.first_since,
        };
        let bound = match fault {
            Some(fault) if fault.kind != FaultKind::Drain => {
                let recovered_at = due_at.max(fault.end + RECOVERY);
                match command {
                    Request::ReserveWithTimeout(_) => recovered_at.min(due_at + COMMIT_TIMEOUT),
                    _ => recovered_at,
                }
            }
            Some(fault) if *command == Request::Reserve => due_at.max(fault.end + RECOVERY),
            // A draining node withholds the reply for up to a second.
            Some(_) if self.is_refused() => due_at + Duration::from_secs(1),
            _ => due_at,
        };
        assert!(
            now <= bound + SLACK,
            "{command:?} has waited {:?}",
            now - self.first_since
        );
    }

    fn check_replies(&mut self) {
        for reply in self.fixture.take_replies(self.client) {
            println!("hears {reply}");
            if reply.starts_with("closed") {
                return self.check_close();
            }
            let command = self.unanswered.pop_front().expect("a reply has a command");
            self.check_reply(&command, &reply);
            self.first_since = self.fixture.now();
            if matches!(command, Request::Reserve | Request::ReserveWithTimeout(_)) {
                self.reserve_since = self.fixture.now();
            }
        }
    }

    fn check_reply(&mut self, command: &Request, reply: &str) {
        if ["InternalError", "Draining"].contains(&reply) {
            let fault = self
                .fault_since(self.fixture.now())
                .expect("an error needs a fault");
            assert!(fault.kind != FaultKind::Drain, "the group is available");
            assert!(fault.start + COMMIT_TIMEOUT <= fault.end.min(self.fixture.now()));
            assert_eq!(reply == "Draining", matches!(command, Request::Put { .. }));
            assert!(self.needs_remote(command), "{command:?}");
            assert!(self.has_waited(command, Duration::MAX), "{command:?}");
            self.has_failed_reserve |= matches!(command, Request::ReserveWithTimeout(_));
            return;
        }
        match command {
            Request::Put {
                priority, delay, ..
            } => {
                let state = if delay.0 == 0 { "ready" } else { "delayed" };
                self.add_job(reply, self.model.used.clone(), *priority, state);
            }
            Request::Reserve | Request::ReserveWithTimeout(_) => self.check_reserve(command, reply),
            // A tube without jobs may be missing while its references move or are restored.
            Request::ListTubes => {
                for job in self.model.jobs.values() {
                    assert!(
                        reply.split(',').any(|name| name == job.tube.as_str()),
                        "{job:?}"
                    );
                }
            }
            _ => assert_eq!(reply, self.model.execute(command), "{command:?}"),
        }
    }

    fn check_reserve(&mut self, command: &Request, reply: &str) {
        let best = self.model.next_job(|_| true);
        let best_at_home = self.model.next_job(|job| job.group() == HOME);
        if let Some(job) = reply.strip_prefix("reserved ") {
            let job = JobId(job.parse().expect("a number"));
            // A group that is unavailable does not hold up the jobs of the other.
            let may_skip_remote =
                self.fault_since(self.first_since)
                    .is_some_and(|fault| match fault.kind {
                        FaultKind::Move => false,
                        FaultKind::Stall => fault.end - fault.start >= Duration::from_secs(1),
                        FaultKind::Drain | FaultKind::Freeze | FaultKind::Outage => true,
                    });
            assert!(
                Some(job) == best || (may_skip_remote && Some(job) == best_at_home),
                "{best:?}"
            );
            self.model.jobs.get_mut(&job).expect("a job").state = "reserved";
            return;
        }
        match command {
            Request::Reserve => assert_eq!((reply, self.is_refused()), ("DeadlineSoon", true)),
            _ => assert_eq!(reply, "TimedOut"),
        }
        // As with one group, a draining node also replies if the client has pipelined more.
        let is_run_of_polls = *command == POLL && self.unanswered.front() == Some(&POLL);
        if self.is_refused() || (is_run_of_polls && self.fixture.relay_is_draining) {
            assert_eq!(best_at_home, None);
            assert!(self.has_waited(command, Duration::from_secs(1)));
        } else {
            assert_eq!(best, None);
            assert!(self.has_waited(command, Duration::MAX));
        }
    }

    /// A connection may be closed only if its link has broken with a job or a write, or to return
    /// the job of a reserve that has failed.
    fn check_close(&self) {
        let fault = self
            .fault_since(self.fixture.now())
            .expect("a close needs a fault");
        let is_write = |command: &Request| {
            !matches!(
                command,
                Request::Reserve
                    | Request::ReserveWithTimeout(_)
                    | Request::Peek(_)
                    | Request::ListTubes
            )
        };
        let first = self.unanswered.front();
        let has_remote_write =
            first.is_some_and(|first| is_write(first) && self.needs_remote(first));
        let is_link_lost = match fault.kind {
            FaultKind::Freeze | FaultKind::Outage => true,
            FaultKind::Drain => fault.end > fault.start + Duration::from_secs(29),
            FaultKind::Stall | FaultKind::Move => false,
        };
        let has_lost_work = is_link_lost && (self.holds_remote_job() || has_remote_write);
        let returns_job = fault.kind == FaultKind::Stall && self.has_failed_reserve;
        assert!(has_lost_work || returns_job);
        assert_eq!(self.fixture.jobs().1, 0, "a job is still reserved");
        if !has_remote_write {
            self.compare_job_count();
        }
    }

    fn compare_job_count(&self) {
        let machines = self
            .fixture
            .groups
            .values()
            .map(|group| group.machine.server());
        let stored = machines.map(|it| it.ready + it.reserved + it.delayed + it.buried);
        assert_eq!(stored.sum::<u64>(), self.model.jobs.len() as u64);
    }

    fn compare_jobs(&self) {
        self.compare_job_count();
        for (id, job) in &self.model.jobs {
            let machine = &self.fixture.groups[&id.group()].machine;
            let view = machine.job(*id, machine.now()).expect("the job exists");
            assert_eq!(view.state, job.state, "{id}");
        }
    }
}

fn put(priority: Priority, delay: u32) -> Request {
    Request::Put {
        priority,
        delay: Seconds(delay),
        ttr: Seconds(100_000),
        body: Bytes::new(),
    }
}

#[test]
fn every_reply_is_that_of_a_sequential_model_under_random_faults() {
    for seed in seeds(200) {
        println!("SEED={seed} replays this");
        Scenario::new(seed).run();
    }
}
