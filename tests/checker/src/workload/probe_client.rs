//! Probe clients, which each repeat one simple pattern on the [`ProbeTubes`].
//!
//! In a busy random workload, workers rarely block, hold jobs only briefly, and rarely have a
//! predictable reply. Probe clients create those situations, so that the checker can test the
//! guarantees of a sharded cluster.

use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_types::{JobId, Priority, Seconds, TubeName};

use super::Step;
use crate::history::{Body, Call, ProbeTubes, Reply};

/// The timeout of a waiter's reserve. It exceeds the five seconds after which the router polls the
/// groups without a notification.
const RESERVE_TIMEOUT: Seconds = Seconds(6);

/// The TTR of the probe clients' jobs.
const TTR: Seconds = Seconds(8);

/// The priority of the probe clients' jobs.
const PRIORITY: Priority = Priority(1);

/// The pattern that a probe client repeats.
#[derive(Clone, Debug)]
enum Role {
    /// Picks a tube at random, and puts a job if it has no ready or reserved one.
    Producer,
    /// Blocks in a reserve, and deletes the job that it gets.
    Waiter,
    /// Puts a job into its first tube, then repeatedly reserves and releases it. Its reserves
    /// should therefore not time out.
    Poller,
    /// Puts and reserves a job, keeps the reservation alive for a while, and then deletes the job.
    SlowWorker,
}

#[derive(Debug)]
pub(super) struct ProbeClient {
    role: Role,
    tubes: Vec<TubeName>,
    random: StdRng,
    number: u32,
    puts: u64,
    reserved: Option<JobId>,
    /// The number of touches and kicks that a slow worker sends before it deletes its job.
    steps_left: u32,
    /// The tube that a producer checks and puts into next.
    next_tube: Option<TubeName>,
    just_slept: bool,
}

impl ProbeClient {
    /// The number of probe clients in a workload that has probe tubes.
    pub(super) const CLIENTS: u32 = 12;

    pub(super) fn new(seed: u64, probe_tubes: &ProbeTubes, number: u32) -> Self {
        let (role, tubes) = match number {
            0 => (Role::Producer, &probe_tubes.waited),
            1 => (Role::Waiter, &probe_tubes.waited),
            2 => (Role::Producer, &probe_tubes.moving),
            3 | 4 => (Role::Waiter, &probe_tubes.moving),
            5 => (Role::Poller, &probe_tubes.polled[0]),
            8 => (Role::Poller, &probe_tubes.polled[1]),
            _ => (Role::SlowWorker, &probe_tubes.kept),
        };
        Self {
            role,
            tubes: tubes.clone(),
            random: StdRng::seed_from_u64(seed.wrapping_add(number.into())),
            number,
            puts: 0,
            reserved: None,
            steps_left: 0,
            next_tube: None,
            just_slept: false,
        }
    }

    pub(super) fn next(&mut self, last_reply: Option<&Reply>) -> Step {
        match last_reply {
            Some(Reply::Reserved { job, .. }) => {
                self.reserved = Some(*job);
                self.steps_left = self.random.random_range(2..12);
            }
            Some(Reply::NotFound) => self.reserved = None,
            _ => {}
        }
        match self.role {
            Role::Producer => self.producer_step(last_reply),
            Role::Waiter => match self.reserved.take() {
                Some(job) => Step::Request(Call::Delete { job }),
                None => self.reserve(RESERVE_TIMEOUT),
            },
            Role::Poller => self.poller_step(last_reply),
            Role::SlowWorker => self.slow_worker_step(last_reply),
        }
    }

    pub(super) fn on_connection_lost(&mut self) {
        (self.reserved, self.next_tube) = (None, None);
    }

    fn producer_step(&mut self, last_reply: Option<&Reply>) -> Step {
        let Some(tube) = self.next_tube.take() else {
            self.next_tube = Some(self.random_tube());
            return self.sleep(300);
        };
        // Put only into an empty tube, so that the waiters block at times even on a slow machine.
        match last_reply {
            Some(Reply::TubeStats(stats)) if stats.ready + stats.reserved > 0 => {
                self.producer_step(None)
            }
            Some(Reply::TubeStats(_) | Reply::NotFound) => self.put(tube),
            _ => {
                self.next_tube = Some(tube.clone());
                Step::Request(Call::StatsTube { tube })
            }
        }
    }

    fn poller_step(&mut self, last_reply: Option<&Reply>) -> Step {
        if let Some(job) = self.reserved.take() {
            return Step::Request(Call::Release {
                job,
                priority: PRIORITY,
                delay: Seconds(0),
            });
        }
        if self.puts == 0 || matches!(last_reply, Some(Reply::TimedOut)) {
            return self.put(self.tubes[0].clone());
        }
        self.just_slept = !self.just_slept;
        if self.just_slept {
            self.sleep(200)
        } else {
            let timeout = Seconds(self.random.random_range(0..=1));
            self.reserve(timeout)
        }
    }

    fn slow_worker_step(&mut self, last_reply: Option<&Reply>) -> Step {
        let Some(job) = self.reserved else {
            return match last_reply {
                Some(Reply::Inserted { .. }) => self.reserve(Seconds(2)),
                _ => {
                    let tube = self.random_tube();
                    self.put(tube)
                }
            };
        };
        self.just_slept = !self.just_slept;
        if self.just_slept {
            return self.sleep(800);
        }
        let Some(steps_left) = self.steps_left.checked_sub(1) else {
            self.reserved = None;
            return Step::Request(Call::Delete { job });
        };
        self.steps_left = steps_left;
        Step::Request(match steps_left % 2 {
            0 => Call::Touch { job },
            // An acknowledged kick in any group proves to the checker that the session is alive,
            // and so still holds its job.
            _ => Call::Kick {
                tube: self.random_tube(),
                bound: 1,
            },
        })
    }

    fn random_tube(&mut self) -> TubeName {
        let index = self.random.random_range(0..self.tubes.len());
        self.tubes[index].clone()
    }

    fn sleep(&mut self, max_ms: u32) -> Step {
        Step::Sleep(self.random.random_range(0..=max_ms))
    }

    fn reserve(&self, timeout: Seconds) -> Step {
        Step::Request(Call::Reserve {
            tubes: self.tubes.clone(),
            timeout: Some(timeout),
        })
    }

    fn put(&mut self, tube: TubeName) -> Step {
        self.puts += 1;
        Step::Request(Call::Put {
            tube,
            priority: PRIORITY,
            delay: Seconds(0),
            ttr: TTR,
            body: Body::generate(&format!("e{}-{}", self.number, self.puts), 20),
        })
    }
}
