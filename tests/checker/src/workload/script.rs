//! The random behavior of one beanstalkd client.

use std::collections::{BTreeMap, VecDeque};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_types::{GroupId, JobId, Priority, Seconds, TubeName};

use super::{Profile, Step, probe_client::ProbeClient};
use crate::history::{Body, Call, Reply};

/// The number of recently seen job IDs that a client keeps as targets for its requests.
const RECENT_JOBS_MAX: usize = 16;

/// A client that holds this many jobs reserves no more until it has settled one.
const RESERVED_JOBS_MAX: usize = 3;

/// A client without a job keeps this many of 1,000 new jobs while it sends other requests.
const KEPT_JOBS_PERMILLE: u32 = 500;

/// The chance at each request that the client has finished the job that it keeps.
const KEPT_JOB_END_PERMILLE: u32 = 40;

/// Generates the steps of one client.
#[derive(Debug)]
pub struct Script {
    random: StdRng,
    profile: Profile,
    client: u32,
    puts: u64,
    reserved: Vec<JobId>,
    /// Whether the client works on its first job for a while, so that a fault finds it reserved.
    keeps_first_job: bool,
    recent_jobs: VecDeque<JobId>,
    /// The highest job ID seen in each group. IDs of different groups are not comparable.
    newest: BTreeMap<GroupId, JobId>,
    pending_call: Option<Call>,
    just_slept: bool,
    /// If set, this client is a probe client, which then chooses all steps.
    probe_client: Option<ProbeClient>,
}

impl Script {
    pub(super) fn new(seed: u64, profile: &Profile, client: u32) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(client.into())),
            profile: profile.clone(),
            client,
            puts: 0,
            reserved: Vec::new(),
            keeps_first_job: false,
            recent_jobs: VecDeque::new(),
            newest: BTreeMap::new(),
            pending_call: None,
            just_slept: false,
            probe_client: client
                .checked_sub(profile.clients)
                .zip(profile.probe_tubes.as_ref())
                .map(|(number, probe_tubes)| ProbeClient::new(seed, probe_tubes, number)),
        }
    }

    /// Returns the next step. `last_reply` is the reply to the previous step, or `None` if that was
    /// not a request or got no reply.
    pub fn next(&mut self, last_reply: Option<&Reply>) -> Step {
        if let Some(probe_client) = &mut self.probe_client {
            return probe_client.next(last_reply);
        }
        if let (Some(pending_call), Some(reply)) = (self.pending_call.take(), last_reply) {
            self.on_reply(&pending_call, reply);
        }
        if !self.just_slept && self.profile.think_time_ms > 0 {
            self.just_slept = true;
            return Step::Sleep(self.random.random_range(0..=self.profile.think_time_ms));
        }
        self.just_slept = false;
        if self.with_probability(self.profile.reconnects_permille) {
            self.on_connection_lost();
            self.reserved.clear();
            return Step::Reconnect;
        }
        let call = self.next_call();
        self.pending_call = Some(call.clone());
        Step::Request(call)
    }

    /// Records that the connection was lost. Like a real worker, an ordinary client goes on to
    /// settle its jobs on the next connection, at once or later, unless it has died with its node.
    pub fn on_connection_lost(&mut self) {
        if let Some(probe_client) = &mut self.probe_client {
            probe_client.on_connection_lost();
        }
        self.pending_call = None;
        match self.random.random_range(0..3) {
            0 => self.reserved.clear(),
            1 => self.keeps_first_job = false,
            _ => {}
        }
    }

    fn on_reply(&mut self, call: &Call, reply: &Reply) {
        match (call, reply) {
            (_, Reply::Reserved { job, .. }) => {
                if self.reserved.is_empty() {
                    self.keeps_first_job = self.with_probability(KEPT_JOBS_PERMILLE);
                }
                self.reserved.push(*job);
                self.remember(*job);
            }
            (_, Reply::Inserted { job } | Reply::Found { job, .. }) => self.remember(*job),
            (
                Call::Delete { job } | Call::Release { job, .. } | Call::Bury { job, .. },
                Reply::Deleted | Reply::Released | Reply::Buried | Reply::NotFound,
            )
            | (Call::Touch { job }, Reply::NotFound) => {
                self.reserved.retain(|reserved| reserved != job)
            }
            _ => {}
        }
    }

    fn remember(&mut self, job: JobId) {
        let newest = self.newest.entry(job.group()).or_insert(job);
        *newest = job.max(*newest);
        self.recent_jobs.push_back(job);
        if self.recent_jobs.len() > RECENT_JOBS_MAX {
            self.recent_jobs.pop_front();
        }
    }

    fn with_probability(&mut self, permille: u32) -> bool {
        self.random.random_range(0..1_000) < permille
    }

    /// Picks a tube: usually the one assigned to this client, and sometimes another.
    fn pick_tube(&mut self) -> TubeName {
        let base = self.client;
        let offset = if self.with_probability(150) {
            self.random.random_range(0..8)
        } else {
            0
        };
        self.profile.tube(base + offset)
    }

    fn next_call(&mut self) -> Call {
        if self.with_probability(self.profile.pauses_permille) {
            let delay = Seconds(self.random.random_range(0..=2));
            return Call::PauseTube {
                tube: self.pick_tube(),
                delay,
            };
        }
        self.keeps_first_job &= !self.with_probability(KEPT_JOB_END_PERMILLE);
        if self.reserved.len() > usize::from(self.keeps_first_job)
            && (self.reserved.len() >= RESERVED_JOBS_MAX || self.with_probability(650))
        {
            return self.settle();
        }
        // One client in three mostly puts jobs, and the others mostly reserve them.
        let put_permille = if self.client.is_multiple_of(3) {
            550
        } else {
            150
        };
        match self.random.random_range(0..1_000) {
            n if n < put_permille => self.put(),
            n if n < 750 => self.reserve(),
            _ => self.inspect_or_interfere(),
        }
    }

    fn priority(&mut self) -> Priority {
        Priority(self.random.random_range(0..=self.profile.priority_max))
    }

    fn delay(&mut self) -> Seconds {
        if self.profile.delay_seconds > 0 && self.with_probability(200) {
            Seconds(self.random.random_range(1..=self.profile.delay_seconds))
        } else {
            Seconds(0)
        }
    }

    fn put(&mut self) -> Call {
        self.puts += 1;
        let key = format!("c{}-{}", self.client, self.puts);
        let (shortest, longest) = self.profile.ttr_seconds;
        let bytes = self.random.random_range(0..=self.profile.body_bytes);
        Call::Put {
            tube: self.pick_tube(),
            priority: self.priority(),
            delay: self.delay(),
            ttr: Seconds(self.random.random_range(shortest..=longest)),
            body: Body::generate(&key, bytes),
        }
    }

    fn reserve(&mut self) -> Call {
        if self.with_probability(60)
            && let Some(job) = self.pick_job()
        {
            return Call::ReserveJob { job };
        }
        let mut tubes = vec![self.pick_tube()];
        if self.with_probability(250) {
            let other = self.profile.tube(self.client + 1);
            if !tubes.contains(&other) {
                tubes.push(other);
            }
        }
        let timeout = match self.random.random_range(0..4) {
            0 => 0,
            1 => 1,
            _ => 2,
        };
        Call::Reserve {
            tubes,
            timeout: Some(Seconds(timeout)),
        }
    }

    /// Picks a reserved job and a command for it, which is usually `delete`.
    fn settle(&mut self) -> Call {
        let index = self
            .random
            .random_range(usize::from(self.keeps_first_job)..self.reserved.len());
        let job = self.reserved[index];
        match self.random.random_range(0..100) {
            0..65 => Call::Delete { job },
            65..80 => Call::Release {
                job,
                priority: self.priority(),
                delay: self.delay(),
            },
            80..88 => Call::Bury {
                job,
                priority: self.priority(),
            },
            88..95 => Call::Touch { job },
            _ => Call::StatsJob { job },
        }
    }

    /// Picks a job that may belong to any client: a recently seen one, or an ID near the newest.
    /// Returns `None` if the client has seen no job yet.
    fn pick_job(&mut self) -> Option<JobId> {
        let newest = *self.newest.get(&self.recent_jobs.back()?.group())?;
        if self.with_probability(500) && !self.recent_jobs.is_empty() {
            let index = self.random.random_range(0..self.recent_jobs.len());
            return self.recent_jobs.get(index).copied();
        }
        let oldest = newest.0.saturating_sub(30).max(1);
        Some(JobId(self.random.random_range(oldest..=newest.0 + 2)))
    }

    /// Picks a read, a kick, or a write to a job that this client probably does not hold.
    fn inspect_or_interfere(&mut self) -> Call {
        let tube = self.pick_tube();
        let Some(job) = self.pick_job() else {
            return Call::PeekReady { tube };
        };
        match self.random.random_range(0..100) {
            0..20 => Call::StatsJob { job },
            20..38 => Call::Peek { job },
            38..50 => Call::PeekReady { tube },
            50..55 => Call::PeekDelayed { tube },
            55..61 => Call::PeekBuried { tube },
            61..70 => Call::StatsTube { tube },
            70..78 => Call::Kick {
                tube,
                bound: self.random.random_range(1..=3),
            },
            78..83 => Call::KickJob { job },
            83..92 => Call::Delete { job },
            92..95 => Call::Touch { job },
            95..97 => Call::Bury {
                job,
                priority: self.priority(),
            },
            _ => Call::Release {
                job,
                priority: self.priority(),
                delay: Seconds(0),
            },
        }
    }
}
