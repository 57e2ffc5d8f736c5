//! A model of the behavior that the guides to deduplication and ordering promise. It answers each
//! question by scanning a list of jobs. Times are in seconds.

use std::collections::BTreeMap;

use trellis_types::JobId;

/// A rate-limited key may start one job in this many seconds.
pub(super) const RATE_PERIOD_S: u32 = 5;
pub(super) const KEYS: [Option<u8>; 4] = [None, Some(0), Some(1), Some(2)];

/// A tube's number, and a key.
pub(super) type Lane = (usize, Option<u8>);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settings {
    pub(super) ordered: bool,
    pub(super) fair: bool,
    pub(super) has_rate: bool,
    pub(super) concurrency: Option<u32>,
    pub(super) cap: Option<u64>,
    pub(super) max_wait: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Job {
    pub(super) id: u64,
    pub(super) lane: Lane,
    /// The deduplication ID, or `None` once a newer job can no longer replace this one.
    pub(super) pending: Option<u8>,
    pub(super) priority: u32,
    /// When the job becomes ready, or became ready.
    pub(super) due: u32,
    /// The earliest due time that was requested for this job or for any job that it has replaced.
    pub(super) earliest: u32,
    /// The job's send time and ID. A job that replaces another inherits both values.
    pub(super) age: (u32, u64),
    pub(super) is_running: bool,
    place: u64,
    follows: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) now: u32,
    pub(super) settings: [Settings; 3],
    pub(super) jobs: BTreeMap<u64, Job>,
    last_id: u64,
    /// For each key, the number of the test step in which it began to wait for its round-robin
    /// turn.
    turns: BTreeMap<Lane, usize>,
    next_starts: BTreeMap<Lane, u32>,
}

impl Model {
    fn lane(&self, lane: Lane) -> impl Iterator<Item = &Job> {
        self.jobs.values().filter(move |job| job.lane == lane)
    }

    pub(super) fn ready(&self, lane: Lane) -> impl Iterator<Item = &Job> {
        self.lane(lane)
            .filter(|job| !job.is_running && job.due <= self.now)
    }

    fn running(&self, lane: Lane) -> u32 {
        self.lane(lane).map(|job| u32::from(job.is_running)).sum()
    }

    /// Returns the settings that apply to a lane. Jobs without a key have no order and no limits.
    fn limits(&self, (tube, key): Lane) -> Settings {
        key.map(|_| self.settings[tube]).unwrap_or_default()
    }

    pub(super) fn is_full(&self, lane: Lane) -> bool {
        self.limits(lane)
            .cap
            .is_some_and(|cap| self.lane(lane).count() as u64 >= cap)
    }

    /// Adds a job and returns its ID, or `None` if the job is refused.
    pub(super) fn send(
        &mut self,
        lane: Lane,
        pending: Option<u8>,
        priority: u32,
        delay: u32,
    ) -> Option<JobId> {
        let (id, due) = (self.last_id + 1, self.now + delay);
        let mut new = Job {
            id,
            lane,
            pending,
            priority,
            due,
            earliest: due,
            age: (self.now, id),
            place: id,
            ..Job::default()
        };
        let is_same =
            |job: &Job| job.lane.0 == lane.0 && pending.is_some() && job.pending == pending;
        let old = self.jobs.values().copied().find(is_same);
        let replacement = old.and_then(|old| self.replacement(old, new));
        let frees_room = replacement.and(old).is_some_and(|old| old.lane == lane);
        if self.is_full(lane) && !frees_room {
            return None;
        }
        if let Some(old) = old {
            self.jobs.remove(&old.id);
            if replacement.is_none() {
                self.jobs.insert(
                    old.id,
                    Job {
                        pending: None,
                        ..old
                    },
                );
                new.follows = Some(old.id);
            }
        }
        self.last_id = id;
        self.jobs.insert(id, replacement.unwrap_or(new));
        Some(JobId(id))
    }

    fn replacement(&self, old: Job, new: Job) -> Option<Job> {
        let is_ready = old.due <= self.now;
        let due = match self.settings[new.lane.0].max_wait {
            Some(wait) if !is_ready => new.due.min(old.due.max(old.age.0 + wait)),
            _ => old.due,
        };
        let has_later =
            self.limits(new.lane).ordered && self.lane(new.lane).any(|job| job.place > old.place);
        if has_later && old.lane == new.lane && (is_ready || due < new.due) {
            return None;
        }
        let older = old
            .follows
            .and_then(|id| self.jobs.get(&id))
            .filter(|_| !is_ready);
        Some(Job {
            due: older.map_or(due, |older| due.max(older.due)),
            earliest: old.earliest.min(new.earliest),
            age: old.age,
            place: if has_later { new.place } else { old.place },
            follows: old.follows,
            ..new
        })
    }

    fn head(&self, lane: Lane) -> Option<&Job> {
        let limits = self.limits(lane);
        let slots = if limits.ordered {
            Some(1)
        } else {
            limits.concurrency
        };
        let is_busy = slots.is_some_and(|slots| self.running(lane) >= slots);
        let is_limited = limits.has_rate && self.next_starts.get(&lane) > Some(&self.now);
        let rank = |job: &&Job| ((!limits.ordered).then_some(job.priority), job.place);
        self.ready(lane)
            .min_by_key(rank)
            .filter(|_| !is_busy && !is_limited)
    }

    fn heads(&self, tube: usize) -> impl Iterator<Item = &Job> {
        KEYS.into_iter()
            .filter_map(move |key| self.head((tube, key)))
    }

    /// Returns the jobs that the tube may deliver next. There can be several, because keys that
    /// began to wait in the same step may be served in any order.
    pub(super) fn next_jobs(&self, tube: usize) -> Vec<&Job> {
        let rank = |job: &Job| match self.turns.get(&job.lane) {
            Some(turn) => (job.priority, self.running(job.lane), *turn as u64),
            None => (job.priority, 0, job.place),
        };
        let best = self.heads(tube).map(rank).min();
        self.heads(tube)
            .filter(|job| Some(rank(job)) == best)
            .collect()
    }

    /// Returns the most urgent deliverable job in `tubes`, by priority and then age. A worker that
    /// watches `tubes` must be served from that job's tube.
    pub(super) fn most_urgent(&self, tubes: &[usize]) -> Option<Job> {
        let competing = |&tube: &usize| {
            if self.settings[tube].fair {
                let rank = |job: &Job| (job.priority, self.running(job.lane));
                let best = self.heads(tube).map(rank).min();
                self.heads(tube)
                    .filter(|job| Some(rank(job)) == best)
                    .collect()
            } else {
                self.next_jobs(tube)
            }
        };
        tubes
            .iter()
            .flat_map(competing)
            .min_by_key(|job| (job.priority, job.age))
            .copied()
    }

    pub(super) fn deliver(&mut self, id: u64, is_received: bool) {
        let job = self.jobs.get_mut(&id).unwrap();
        (job.pending, job.is_running, job.due) = (None, is_received, self.now);
        let lane = job.lane;
        if !is_received {
            self.turns.insert(lane, 0);
            return;
        }
        self.turns.remove(&lane);
        if self.limits(lane).has_rate {
            self.next_starts.insert(lane, self.now + RATE_PERIOD_S);
        }
    }

    pub(super) fn update_turns(&mut self, step: usize) {
        for lane in (0..self.settings.len()).flat_map(|tube| KEYS.map(|key| (tube, key))) {
            if !self.settings[lane.0].fair || self.ready(lane).next().is_none() {
                self.turns.remove(&lane);
            } else if self.head(lane).is_some() {
                self.turns.entry(lane).or_insert(step);
            }
        }
    }
}
