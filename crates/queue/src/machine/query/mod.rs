//! Read-only queries, which never enter the log (design 8; protocol 5.10, 5.14, 5.15 and 7).
//!
//! The state machine's time advances only with entries. Queries that report ages or remaining times
//! therefore take the caller's estimate of cluster time as `now`.

mod activity;
mod bulk;
mod dead_letters;
mod history;
mod message_ids;
mod messages;
mod queues;
mod references;
mod routing;
mod usage;
mod workers;
mod workers_wanted;

use std::ops::Bound;

use trellis_types::{IncarnationId, JobId, NodeId, SessionId, Timestamp, TubeName, limits};

use super::{Machine, state::PackedState};
use crate::{Feature, IncarnationView, JobView, Key, ServerView, TubeId, TubeView};

/// A position in [`Machine::tube_page`]. The default is the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct TubeCursor {
    next: u64,
    /// Tubes that are created after the first page are left out, because an earlier page may have
    /// had their names.
    end: Option<TubeId>,
}

impl Machine {
    /// Returns the cluster time of the last applied entry.
    pub fn now(&self) -> Timestamp {
        self.meta.now
    }

    /// Returns when the reservation of the job ends, or `None` if it is not reserved.
    pub fn deadline(&self, id: JobId) -> Option<Timestamp> {
        Some(self.reservations.get(&id)?.deadline)
    }

    /// Returns the data of `stats-job`, or `None` if the job does not exist.
    pub fn job(&self, id: JobId, now: Timestamp) -> Option<JobView> {
        let job = self.jobs.get(id)?;
        let reservation = self.reservations.get(&id);
        let (state, end) = match job.state {
            PackedState::Ready(_) => ("ready", None),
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

    /// Returns the replicated part of `stats-tube`, or `None` if the tube does not exist.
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

    /// Returns the replicated part of `stats`.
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

    /// Returns the feature level, which selects the behavior of `apply`. It is 0 until the first
    /// leader sets it.
    pub fn feature_level(&self) -> u32 {
        self.meta.feature_level
    }

    /// Returns whether the cluster's feature level has `feature`.
    pub fn has(&self, feature: Feature) -> bool {
        feature.is_enabled_at(self.meta.feature_level)
    }

    /// See [`Setting::DefaultMessagesMax`](crate::Setting::DefaultMessagesMax).
    pub fn default_messages_max(&self) -> u64 {
        self.meta.default_messages_max
    }

    /// See [`Setting::TubesMax`](crate::Setting::TubesMax).
    pub fn tubes_max(&self) -> u64 {
        self.meta.tubes_max
    }

    pub fn next_job_id(&self) -> JobId {
        JobId(self.meta.next_job)
    }

    /// Returns the sequence number that the next reservation, blocked reserve or buried job will
    /// get.
    pub fn next_sequence(&self) -> u64 {
        self.meta.next_sequence
    }

    /// Returns the names of all tubes, in order of creation.
    pub fn tubes(&self) -> impl Iterator<Item = &TubeName> + '_ {
        self.tubes.values().map(|tube| &tube.name)
    }

    /// Returns the names that start with `prefix` and sort after `after`, in sorted order.
    pub fn tubes_by_name<'a>(
        &'a self,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = &'a TubeName> + use<'a> {
        self.tube_names.page(prefix, after)
    }

    /// Returns the names of up to `limit` tubes from `cursor` on, and the cursor of the next page.
    pub fn tube_page(
        &self,
        cursor: TubeCursor,
        limit: usize,
    ) -> (Vec<&TubeName>, Option<TubeCursor>) {
        let end = cursor.end.or(Some(TubeId(self.meta.next_tube)));
        let tubes = self.tubes.starting_at(TubeId(cursor.next));
        let mut tubes = tubes.take_while(|(id, _)| Some(*id) < end);
        let names = tubes.by_ref().take(limit).map(|(_, tube)| &tube.name);
        let names = names.collect();
        (
            names,
            tubes.next().map(|(id, _)| TubeCursor { next: id.0, end }),
        )
    }

    /// Returns since when the tube's longest-waiting ready job has waited, rounded up to a second.
    /// A wait begins when the job becomes ready, and again when a pause of the tube ends.
    pub fn oldest_ready(&self, tube: &TubeName) -> Option<Timestamp> {
        let tube = self.tube_by_name(tube)?;
        let since = tube.ready_times.earliest()?;
        Some(if tube.is_paused() {
            since
        } else {
            since.max(tube.pause_until)
        })
    }

    /// Returns the tube's first ready job by (priority, order), even if the tube is paused. If all
    /// ready messages wait in their message groups, returns one of those.
    pub fn peek_ready(&self, tube: &TubeName) -> Option<JobId> {
        let tube = self.tube_by_name(tube)?;
        let first_in_message_group = || Some(tube.managed.as_ref()?.keyed_ready.first()?.1);
        let first = tube
            .first_ready(Bound::Unbounded)
            .or_else(first_in_message_group);
        first.map(|key| key.job)
    }

    /// Returns the tube's delayed job that becomes ready first.
    pub fn peek_delayed(&self, tube: &TubeName) -> Option<JobId> {
        self.tube_by_name(tube)?
            .delayed
            .first()
            .map(|(_, job)| *job)
    }

    /// Returns the tube's job that has been buried longest.
    pub fn peek_buried(&self, tube: &TubeName) -> Option<JobId> {
        self.tube_by_name(tube)?
            .buried
            .first_key_value()
            .map(|(_, job)| *job)
    }

    /// Returns whether a reserve on `tubes` would get a job now. A paused tube provides none.
    pub fn would_reserve(&self, tubes: &[TubeName]) -> bool {
        tubes
            .iter()
            .filter_map(|name| self.tube_by_name(name))
            .any(|tube| self.next_to_deliver(tube).is_some())
    }

    /// Returns the tube's ready jobs in delivery order, or nothing if the tube cannot deliver now.
    pub fn deliverable_jobs(&self, tube: &TubeName) -> impl Iterator<Item = JobId> + '_ {
        let tube = self.tube_by_name(tube);
        let tube = tube.filter(|tube| self.next_to_deliver(tube).is_some());
        let first = tube.and_then(|tube| tube.first_ready(Bound::Unbounded));
        std::iter::successors(first, move |key| tube?.first_ready(Bound::Excluded(*key)))
            .map(|key| key.job)
    }

    /// Returns the tube whose deliverable jobs may depend on the row `key`. Returns `None` for a
    /// deleted job or message group, whose tube is no longer known.
    pub fn tube_affected_by(&self, key: Key) -> Option<&TubeName> {
        let id = match key {
            Key::Tube(id) | Key::Queue(id) | Key::Counters(id) => id,
            Key::Job(job) => self.jobs.get(job)?.tube,
            Key::MessageGroup(group) => self.message_groups.get(&group)?.tube,
            Key::Meta
            | Key::Incarnation(_)
            | Key::BlockedReserve(_)
            | Key::TimeSeries(..)
            | Key::Attributes(_)
            | Key::DedupRecord(_)
            | Key::Document(_)
            | Key::Routing
            | Key::HistorySegment(_)
            | Key::Worker(_)
            | Key::Resumable(_) => return None,
        };
        Some(&self.tubes.get(id)?.name)
    }

    /// Returns whether the tube has a ready job, even if it cannot deliver that job now.
    pub fn has_ready_jobs(&self, tube: &TubeName) -> bool {
        self.tube_by_name(tube)
            .is_some_and(|tube| tube.ready_count() > 0)
    }

    /// Returns when a blocked reserve of the session gets `DEADLINE_SOON`, or `None` if the session
    /// has no reservations.
    pub fn deadline_soon_at(&self, session: SessionId) -> Option<Timestamp> {
        let (deadline, _) = self.session(session)?.deadlines.first()?;
        Some(deadline.before_ms(limits::SAFETY_MARGIN_MS))
    }

    pub fn has_reservations(&self, session: SessionId) -> bool {
        self.session(session)
            .is_some_and(|session| !session.reservations.is_empty())
    }

    /// Returns whether the session has a blocked reserve or pull.
    pub fn is_waiting(&self, session: SessionId) -> bool {
        self.is_blocked(session)
    }

    /// Returns the state of the node's latest incarnation, or `None` if it has never opened one.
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
            lagging: row.lagging,
            suspended: row.suspended,
        })
    }

    /// Returns the latest incarnation of every node that has opened one, sorted by node ID.
    pub fn incarnations(&self) -> impl Iterator<Item = IncarnationView> + '_ {
        self.highest_epochs
            .keys()
            .filter_map(|node| self.incarnation(*node))
    }

    /// Returns whether the node was permanently removed from the cluster.
    pub fn is_retired(&self, node: NodeId) -> bool {
        self.meta.retired.binary_search(&node).is_ok()
    }
}

fn count(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
