//! A randomized test of routers. Workers reserve and settle jobs while links break, nodes stall,
//! tubes move and rights change. [`pipelines`](super::pipelines) checks the replies of one client.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IteratorRandom as _};
use trellis_types::{GroupId, JobId, Priority, Seconds};
use trellis_wire::beanstalk::Request;

use super::{HOME, REMOTE, ShardedFixture, seeds, watch_only};
use crate::session::tests::{COMMIT_TIMEOUT, tube};

const TUBES: [&str; 3] = ["here", "away.a", "away.b"];

const SOME_TUBES: &[&str] = &["consume:here", "consume:away.a"];
const ALL_TUBES: &[&str] = &["consume"];

struct WorkerModel {
    /// The number of unanswered reserves. They are the worker's latest commands.
    pending_reserves: usize,
    reserved_jobs: BTreeSet<JobId>,
    /// For how long the worker's node has been stalled since it sent those reserves.
    frozen_for: Duration,
}

struct RandomScenario {
    fixture: ShardedFixture,
    random: StdRng,
    producer: usize,
    workers: BTreeMap<usize, WorkerModel>,
    /// The jobs that have been acknowledged and not deleted.
    jobs: BTreeSet<JobId>,
    owners: BTreeMap<&'static str, GroupId>,
}

impl RandomScenario {
    fn new(seed: u64) -> Self {
        let mut fixture = ShardedFixture::new();
        let producer = fixture.connect();
        let owners = TUBES.map(|name| match name {
            "here" => (name, HOME),
            _ => (name, REMOTE),
        });
        Self {
            fixture,
            random: StdRng::seed_from_u64(seed),
            producer,
            workers: BTreeMap::new(),
            jobs: BTreeSet::new(),
            owners: owners.into(),
        }
    }

    fn step(&mut self) {
        let chosen = self.workers.keys().copied().choose(&mut self.random);
        let is_frozen = chosen.is_some_and(|worker| self.fixture.clients[worker].is_frozen);
        match (self.random.random_range(0..18), chosen) {
            (0..5, _) => self.put_job(),
            (5, _) if self.workers.len() < 4 => self.add_worker(),
            (6, _) => {
                let ms = self.random.random_range(1..3_000);
                self.advance(ms);
            }
            (7, _) => self.move_empty_tube(),
            (8, Some(worker)) => {
                if is_frozen {
                    println!("{worker} thaws");
                    self.fixture.unfreeze(worker);
                } else {
                    let session_is_lost = self.random.random();
                    println!("{worker} freezes, its group gives up: {session_is_lost}");
                    self.fixture.freeze(worker, session_is_lost);
                }
            }
            (_, Some(_)) if is_frozen => {}
            (9, Some(worker)) => {
                println!("{worker} loses its connection to the other group");
                self.fixture.break_session(worker, REMOTE);
            }
            (10 | 11, Some(worker)) => self.change_rights(worker),
            (_, Some(worker)) => self.send_worker_command(worker),
            (_, None) => self.add_worker(),
        }
        self.process_replies();
    }

    fn advance(&mut self, ms: u64) {
        for (index, worker) in &mut self.workers {
            if self.fixture.clients[*index].is_frozen {
                worker.frozen_for += Duration::from_millis(ms);
            }
        }
        self.fixture.pass(ms);
    }

    fn put_job(&mut self) {
        let put = Request::Put {
            priority: Priority(self.random.random_range(0..3)),
            delay: Seconds(0),
            ttr: Seconds(100_000),
            body: Bytes::new(),
        };
        let name = TUBES[self.random.random_range(0..TUBES.len())];
        self.fixture
            .send(self.producer, [Request::Use(tube(name)), put]);
        let replies = self.fixture.take_replies(self.producer);
        let job = replies
            .last()
            .and_then(|reply| reply.strip_prefix("inserted "));
        let job = job.unwrap_or_else(|| panic!("{replies:?}"));
        let job = JobId(job.parse().expect("a number"));
        assert_eq!(job.group(), self.owners[name]);
        assert!(self.jobs.insert(job), "job IDs are unique");
    }

    fn add_worker(&mut self) {
        let worker = self.fixture.connect();
        let tubes = match self.random.random_range(0..4) {
            0 => &TUBES[..1],
            1 => &TUBES[1..],
            _ => &TUBES,
        };
        self.fixture.send(worker, watch_only(tubes));
        self.fixture.take_replies(worker);
        if self.random.random() {
            self.fixture.set_rights(worker, SOME_TUBES);
        }
        let idle = WorkerModel {
            pending_reserves: 0,
            reserved_jobs: BTreeSet::new(),
            frozen_for: Duration::ZERO,
        };
        self.workers.insert(worker, idle);
    }

    fn change_rights(&mut self, worker: usize) {
        let rights = [SOME_TUBES, ALL_TUBES][self.random.random_range(0..2)];
        println!("{worker} may now {rights:?}");
        self.fixture.set_rights(worker, rights);
    }

    /// Sends a random command, unless the worker has an unanswered reserve.
    fn send_worker_command(&mut self, index: usize) {
        let worker = self.workers.get_mut(&index).expect("a worker");
        if worker.pending_reserves > 0 {
            return;
        }
        worker.frozen_for = Duration::ZERO;
        let job = worker
            .reserved_jobs
            .iter()
            .copied()
            .choose(&mut self.random);
        let command = match (self.random.random_range(0..6), job) {
            (0 | 1, Some(job)) => Request::Delete(job),
            (2, Some(job)) => Request::Release {
                job,
                priority: Priority(1),
                delay: Seconds(0),
            },
            (3, _) => Request::ReserveWithTimeout(Seconds(self.random.random_range(0..3))),
            _ => Request::Reserve,
        };
        match &command {
            Request::Delete(job) => {
                self.jobs.remove(job);
                worker.reserved_jobs.remove(job);
            }
            Request::Release { job, .. } => {
                worker.reserved_jobs.remove(job);
            }
            // Sometimes pipeline two reserves.
            _ => worker.pending_reserves = self.random.random_range(1..3),
        }
        println!(
            "{index} says {command:?}, {} times",
            worker.pending_reserves.max(1)
        );
        let command = vec![command; worker.pending_reserves.max(1)];
        self.fixture.send(index, command);
    }

    /// Moves a random tube to the other group if it is empty. A tube with jobs cannot be placed.
    fn move_empty_tube(&mut self) {
        let name = TUBES[self.random.random_range(0..TUBES.len())];
        let groups = self.fixture.groups.values();
        let has_jobs = groups.clone().any(|group_fixture| {
            let now = group_fixture.machine.now();
            let view = group_fixture.machine.tube(&tube(name), now);
            view.is_some_and(|view| view.ready + view.reserved > 0)
        });
        if has_jobs {
            return;
        }
        let owner = self.owners.get_mut(name).expect("a tube");
        *owner = if *owner == HOME { REMOTE } else { HOME };
        println!("{name} moves to group {owner}");
        let rules: Vec<_> = self.owners.clone().into_iter().collect();
        self.fixture.set_rules(&rules);
        self.fixture.run_until_idle();
    }

    fn process_replies(&mut self) {
        for (index, worker) in &mut self.workers {
            for reply in self.fixture.take_replies(*index) {
                println!("{index} hears {reply}");
                match reply.strip_prefix("reserved ") {
                    Some(job) => {
                        worker.pending_reserves -= 1;
                        let job = JobId(job.parse().expect("a number"));
                        assert!(worker.reserved_jobs.insert(job), "{job} twice");
                    }
                    None if reply == "TimedOut" => worker.pending_reserves -= 1,
                    None if reply == "InternalError" => {
                        assert!(
                            worker.frozen_for >= COMMIT_TIMEOUT,
                            "both groups are available"
                        );
                        worker.pending_reserves -= 1;
                    }
                    None => assert!(
                        ["Deleted", "Released", "closed: OutcomeUnknown"].contains(&&*reply),
                        "{reply}"
                    ),
                }
            }
        }
        let clients = &self.fixture.clients;
        self.workers.retain(|index, _| !clients[*index].is_closed);
        self.check();
    }

    fn check(&self) {
        let running = self.workers.iter();
        let running = running.filter(|(index, _)| !self.fixture.clients[**index].is_frozen);
        let mut delivered = BTreeSet::new();
        for (index, worker) in running {
            for job in &worker.reserved_jobs {
                assert!(
                    delivered.insert(job),
                    "{job} has two holders, one is {index}"
                );
                let machine = &self.fixture.groups[&job.group()].machine;
                let view = machine.job(*job, machine.now()).expect("the job exists");
                assert_eq!(view.state, "reserved", "{job} of {index}");
            }
        }
        let (ready, reserved) = self.fixture.jobs();
        if !self.fixture.clients.iter().any(|client| client.is_frozen) {
            assert_eq!(
                reserved,
                delivered.len() as u64,
                "every reserved job was delivered to its worker"
            );
        }
        assert_eq!(
            ready + reserved,
            self.jobs.len() as u64,
            "no job is lost or duplicated"
        );
    }

    /// Resumes all stalled nodes and grants all rights, then checks that no worker waits for a tube
    /// that has a ready job.
    fn finish(&mut self) {
        let workers: Vec<_> = self.workers.keys().copied().collect();
        for worker in workers {
            if self.fixture.clients[worker].is_frozen {
                self.fixture.unfreeze(worker);
            }
            self.fixture.set_rights(worker, ALL_TUBES);
        }
        for _ in 0..20 {
            self.fixture.advance(400);
            self.process_replies();
        }
        for (index, worker) in self
            .workers
            .iter()
            .filter(|(_, worker)| worker.pending_reserves > 0)
        {
            let router = &self.fixture.clients[*index].router;
            for name in router.watched.iter() {
                for group_fixture in self.fixture.groups.values() {
                    let ready = group_fixture.machine.peek_ready(name);
                    assert_eq!(ready, None, "{index} waits for {name} with {worker:?}");
                }
            }
        }
    }
}

impl std::fmt::Debug for WorkerModel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} jobs", self.reserved_jobs.len())
    }
}

/// Checks that a reserve yields at most one job, that no two running workers have the same job,
/// that no job is lost, and that no job stays ready while a worker waits for it.
#[test]
fn each_job_has_at_most_one_worker_under_random_faults() {
    for seed in seeds(400) {
        println!("SEED={seed} replays this");
        let mut scenario = RandomScenario::new(seed);
        for _ in 0..80 {
            scenario.step();
        }
        scenario.finish();
    }
}
