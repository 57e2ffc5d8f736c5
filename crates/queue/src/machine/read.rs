//! Questions. They change nothing and never enter the log; `now` is what the asker takes for the
//! present, because time in the machine stands still between entries.
//!
//! Source: design 8; protocol 5.10, 5.14, 5.15 and 7.

use trellis_types::{JobId, NodeId, OriginId, Priority, SessionId, Timestamp, TubeName, limits};

use super::{Machine, jobs::Standing};
use crate::{JobView, OriginView, ServerView, TubeView};

/// How many priorities of a tube are looked at for its oldest job.
const PRIORITIES: usize = 32;

impl Machine {
    /// Cluster time of the last entry.
    pub fn now(&self) -> Timestamp {
        self.meta.now
    }

    /// What `stats-job` tells of a job at `now`; `None` if there is none.
    pub fn job(&self, id: JobId, now: Timestamp) -> Option<JobView> {
        let job = self.jobs.get(id)?;
        let hold = self.holds.get(&id);
        let (state, end) = match job.standing {
            Standing::Ready => ("ready", None),
            Standing::Delayed(until) => ("delayed", Some(until)),
            Standing::Reserved => ("reserved", hold.map(|hold| hold.deadline)),
            Standing::Buried(_) => ("buried", None),
        };
        Some(JobView {
            id,
            tube: self.tubes.get(job.tube)?.name.clone(),
            state,
            holder: hold.map(|hold| hold.holder),
            priority: job.priority,
            age_seconds: now.seconds_since(job.created),
            delay: job.delay,
            ttr: self.ttr_of(job),
            time_left_seconds: end.map_or(0, |end| end.seconds_since(now)),
            reserves: job
                .reserves
                .saturating_sub(self.unseen.get(&id).copied().unwrap_or_default()),
            timeouts: job.timeouts,
            releases: job.releases,
            buries: job.buries,
            kicks: job.kicks,
            body_bytes: job.body_bytes,
            body_crc: job.body_crc,
        })
    }

    /// What `stats-tube` tells of a tube at `now`; `None` if there is none.
    pub fn tube(&self, name: &TubeName, now: Timestamp) -> Option<TubeView> {
        let tube = self.tube_named(name)?;
        Some(TubeView {
            name: tube.name.clone(),
            urgent: tube.urgent,
            ready: tube.ready_jobs(),
            reserved: tube.reserved,
            delayed: count(tube.delayed.len()),
            buried: count(tube.buried.len()),
            total_jobs: tube.total_jobs,
            waiting: self
                .origins
                .values()
                .filter_map(|live| live.lines.get(name))
                .fold(0, |sum, line| sum.saturating_add(count(line.len()))),
            deletes: tube.deletes,
            pauses: tube.pauses,
            pause: tube.pause,
            pause_left_seconds: if tube.is_paused() {
                tube.pause_until.seconds_since(now)
            } else {
                0
            },
        })
    }

    /// The replicated part of `stats`.
    pub fn server(&self) -> ServerView {
        ServerView {
            urgent: self.counts.urgent,
            ready: self.counts.ready,
            reserved: count(self.holds.len()),
            delayed: count(self.due.delayed.len()),
            buried: self.counts.buried,
            job_bytes: self.counts.job_bytes,
            job_timeouts: self.meta.job_timeouts,
            total_jobs: self.meta.total_jobs,
            tubes: count(self.tubes.len()),
            waiting: self.counts.waiting,
            puts_refused: self.meta.puts_refused,
            feature_level: self.meta.feature_level,
        }
    }

    /// What all members agreed to understand: 0 until the first raise. What apply does depends on it.
    pub fn feature_level(&self) -> u32 {
        self.meta.feature_level
    }

    /// The ID that the next job will get.
    pub fn next_job_id(&self) -> JobId {
        JobId(self.meta.next_job)
    }

    /// What the next hold, wait or burial will be numbered.
    pub fn next_sequence(&self) -> u64 {
        self.meta.next_sequence
    }

    /// The names of all tubes, in order of creation.
    pub fn tubes(&self) -> impl Iterator<Item = &TubeName> + '_ {
        self.tubes.values().map(|tube| &tube.name)
    }

    /// When the oldest ready job of a tube was put: of those that are first of their priority, and there of the first
    /// [`PRIORITIES`]. A job that was released keeps its age and its place, so it is never far from the truth.
    pub fn oldest_ready(&self, tube: &TubeName) -> Option<Timestamp> {
        let tube = self.tube_named(tube)?;
        let firsts = tube.firsts().take(PRIORITIES);
        let created = |job| self.jobs.get(job).map(|job| job.created);
        firsts
            .chain(self.first_of_some_keys(tube))
            .filter_map(created)
            .min()
    }

    /// The ready job that is first by (priority, order). A pause plays no part.
    pub fn peek_ready(&self, tube: &TubeName) -> Option<JobId> {
        let tube = self.tube_named(tube)?;
        let behind = || Some(tube.managed.as_ref()?.keyed.first()?.1);
        let first = tube.ready.first().copied().or_else(behind);
        first.map(|place| place.job)
    }

    /// The delayed job that matures first.
    pub fn peek_delayed(&self, tube: &TubeName) -> Option<JobId> {
        self.tube_named(tube)?.delayed.first().map(|(_, job)| *job)
    }

    /// The job that has been buried longest.
    pub fn peek_buried(&self, tube: &TubeName) -> Option<JobId> {
        self.tube_named(tube)?
            .buried
            .first_key_value()
            .map(|(_, job)| *job)
    }

    /// Whether an immediate reserve over `tubes` would get a job (a paused tube gives none).
    pub fn would_reserve(&self, tubes: &[TubeName]) -> bool {
        tubes
            .iter()
            .filter_map(|name| self.tube_named(name))
            .any(|tube| self.next_to_deliver(tube).is_some())
    }

    /// The best job that an immediate reserve over `tubes` would get: its priority, and when it was put.
    pub fn best_ready(&self, tubes: &[TubeName]) -> Option<(Priority, Timestamp)> {
        let job = self.jobs.get(self.best_of(tubes)?)?;
        Some((job.priority, job.created))
    }

    /// The ready jobs of a tube that reserves may get, best first.
    pub fn offered(&self, tube: &TubeName) -> impl Iterator<Item = JobId> + '_ {
        let tube = self.tube_named(tube);
        let tube = tube.filter(|tube| self.next_to_deliver(tube).is_some());
        tube.into_iter()
            .flat_map(|tube| tube.ready.iter().map(|place| place.job))
    }

    /// When a session that waits is warned of the end of a hold; `None` if it holds nothing.
    pub fn warned_at(&self, session: SessionId) -> Option<Timestamp> {
        let (deadline, _) = self.session(session)?.deadlines.first()?;
        Some(deadline.before_ms(limits::SAFETY_MARGIN_MS))
    }

    /// Whether a session holds a job.
    pub fn holds_any(&self, session: SessionId) -> bool {
        self.session(session)
            .is_some_and(|session| !session.holds.is_empty())
    }

    /// Whether a reserve of this session is parked.
    pub fn is_waiting(&self, session: SessionId) -> bool {
        self.is_parked(session)
    }

    /// Whether the machine knows that sessions of `origin` use or watch `tube`.
    pub fn has_reference(&self, origin: OriginId, tube: &TubeName) -> bool {
        self.tube_named(tube)
            .is_some_and(|tube| tube.references.binary_search(&origin).is_ok())
    }

    /// What is known of a node's origins; `None` if it never opened one.
    pub fn origin(&self, node: NodeId) -> Option<OriginView> {
        let row = self.origin_row(node)?;
        Some(OriginView {
            node,
            highest_run: row.highest_run,
            open: row.open.then_some(OriginId {
                node,
                run: row.highest_run,
            }),
            last_seq: row.last_seq,
            suspended: row.suspended,
        })
    }

    /// The same of all nodes that ever opened one, by node id.
    pub fn origins(&self) -> impl Iterator<Item = OriginView> + '_ {
        self.runs.keys().filter_map(|node| self.origin(*node))
    }

    /// Whether the node was removed from the cluster for ever.
    pub fn is_retired(&self, node: NodeId) -> bool {
        self.meta.retired.binary_search(&node).is_ok()
    }
}

fn count(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
