//! Questions. They change nothing and never enter the log; `now` is what the asker takes for the
//! present, because time in the machine stands still between entries.
//!
//! Source: design 8; protocol 5.10, 5.14, 5.15 and 7.

use trellis_types::{
    IncarnationId, JobId, NodeId, Priority, SessionId, Timestamp, TubeName, limits,
};

use super::{Machine, jobs::PackedState};
use crate::{IncarnationView, JobView, ServerView, TubeView};

/// How many priorities of a tube are looked at for its oldest job.
const PRIORITIES_SCANNED_MAX: usize = 32;

impl Machine {
    /// Cluster time of the last entry.
    pub fn now(&self) -> Timestamp {
        self.meta.now
    }

    /// What `stats-job` tells of a job at `now`; `None` if there is none.
    pub fn job(&self, id: JobId, now: Timestamp) -> Option<JobView> {
        let job = self.jobs.get(id)?;
        let reservation = self.reservations.get(&id);
        let (state, end) = match job.state {
            PackedState::Ready => ("ready", None),
            PackedState::Delayed(until) => ("delayed", Some(until)),
            PackedState::Reserved => (
                "reserved",
                reservation.map(|reservation| reservation.deadline),
            ),
            PackedState::Buried(_) => ("buried", None),
        };
        Some(JobView {
            id,
            tube: self.tubes.get(job.tube)?.name.clone(),
            state,
            holder: reservation.map(|reservation| reservation.holder),
            priority: job.priority,
            age_seconds: now.seconds_since(job.created),
            delay: job.delay,
            ttr: self.ttr_of(job),
            time_left_seconds: end.map_or(0, |end| end.seconds_since(now)),
            reserves: job
                .reserves
                .saturating_sub(self.undelivered.get(&id).copied().unwrap_or_default()),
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
        let tube = self.tube_by_name(name)?;
        Some(TubeView {
            name: tube.name.clone(),
            urgent: tube.urgent,
            ready: tube.ready_count(),
            reserved: tube.reserved,
            delayed: count(tube.delayed.len()),
            buried: count(tube.buried.len()),
            total_jobs: tube.total_jobs,
            waiting: self
                .incarnations
                .values()
                .filter_map(|state| state.wait_queues.get(name))
                .fold(0, |sum, wait_queue| {
                    sum.saturating_add(count(wait_queue.len()))
                }),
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
            reserved: count(self.reservations.len()),
            delayed: count(self.timers.delayed.len()),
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
        let tube = self.tube_by_name(tube)?;
        let heads = tube.priority_heads().take(PRIORITIES_SCANNED_MAX);
        let created = |job| self.jobs.get(job).map(|job| job.created);
        heads
            .chain(self.sample_first_per_key(tube))
            .filter_map(created)
            .min()
    }

    /// The ready job that is first by (priority, order). A pause plays no part.
    pub fn peek_ready(&self, tube: &TubeName) -> Option<JobId> {
        let tube = self.tube_by_name(tube)?;
        let first_in_message_group = || Some(tube.managed.as_ref()?.keyed_ready.first()?.1);
        let first = tube.ready.first().copied().or_else(first_in_message_group);
        first.map(|key| key.job)
    }

    /// The delayed job that matures first.
    pub fn peek_delayed(&self, tube: &TubeName) -> Option<JobId> {
        self.tube_by_name(tube)?
            .delayed
            .first()
            .map(|(_, job)| *job)
    }

    /// The job that has been buried longest.
    pub fn peek_buried(&self, tube: &TubeName) -> Option<JobId> {
        self.tube_by_name(tube)?
            .buried
            .first_key_value()
            .map(|(_, job)| *job)
    }

    /// Whether an immediate reserve over `tubes` would get a job (a paused tube gives none).
    pub fn would_reserve(&self, tubes: &[TubeName]) -> bool {
        tubes
            .iter()
            .filter_map(|name| self.tube_by_name(name))
            .any(|tube| self.next_to_deliver(tube).is_some())
    }

    /// The best job that an immediate reserve over `tubes` would get: its priority, and when it was put.
    pub fn best_ready(&self, tubes: &[TubeName]) -> Option<(Priority, Timestamp)> {
        let job = self.jobs.get(self.best_job(tubes)?)?;
        Some((job.priority, job.created))
    }

    /// The ready jobs of a tube that reserves may get, best first.
    pub fn deliverable_jobs(&self, tube: &TubeName) -> impl Iterator<Item = JobId> + '_ {
        let tube = self.tube_by_name(tube);
        let tube = tube.filter(|tube| self.next_to_deliver(tube).is_some());
        tube.into_iter()
            .flat_map(|tube| tube.ready.iter().map(|key| key.job))
    }

    /// When a session that waits is warned of the end of a hold; `None` if it holds nothing.
    pub fn deadline_soon_at(&self, session: SessionId) -> Option<Timestamp> {
        let (deadline, _) = self.session(session)?.deadlines.first()?;
        Some(deadline.before_ms(limits::SAFETY_MARGIN_MS))
    }

    /// Whether a session holds a job.
    pub fn has_reservations(&self, session: SessionId) -> bool {
        self.session(session)
            .is_some_and(|session| !session.reservations.is_empty())
    }

    /// Whether a reserve of this session is parked.
    pub fn is_waiting(&self, session: SessionId) -> bool {
        self.is_blocked(session)
    }

    /// Whether the machine knows that sessions of `origin` use or watch `tube`.
    pub fn has_reference(&self, incarnation: IncarnationId, tube: &TubeName) -> bool {
        self.tube_by_name(tube)
            .is_some_and(|tube| tube.references.binary_search(&incarnation).is_ok())
    }

    /// What is known of a node's origins; `None` if it never opened one.
    pub fn incarnation(&self, node: NodeId) -> Option<IncarnationView> {
        let row = self.incarnation_row(node)?;
        Some(IncarnationView {
            node,
            highest_epoch: row.highest_epoch,
            open: row.open.then_some(IncarnationId {
                node,
                epoch: row.highest_epoch,
            }),
            last_seq: row.last_seq,
            suspended: row.suspended,
        })
    }

    /// The same of all nodes that ever opened one, by node id.
    pub fn incarnations(&self) -> impl Iterator<Item = IncarnationView> + '_ {
        self.highest_epochs
            .keys()
            .filter_map(|node| self.incarnation(*node))
    }

    /// Whether the node was removed from the cluster for ever.
    pub fn is_retired(&self, node: NodeId) -> bool {
        self.meta.retired.binary_search(&node).is_ok()
    }
}

fn count(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
