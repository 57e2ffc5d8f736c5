//! Queries about single messages, and paged listings of messages and keys. Most also accept a plain
//! tube, and present its jobs as messages.

use std::ops::{Bound, Range};

use trellis_types::{JobId, Priority, Seconds, SessionId, Timestamp, TubeName};

use crate::{
    KeyFilter, MessageCursor, MessageViewPage, TubeId,
    machine::{
        Machine,
        state::{ManagedQueue, PackedState, ReadyKey},
    },
    managed::{KeyBlocker, KeyView, MessageGroupId, MessageView, Phase, RunningJob},
};

/// To list a queue's messages in flight, a query scans the reservations of all tubes. It skips up
/// to this many reservations of other tubes without counting them against its scan limit, so that
/// the response reveals nothing about those tubes. Further ones do count, because the scan blocks
/// the state machine and must stay bounded.
const UNCOUNTED_RESERVATIONS_MAX: usize = 50_000;

impl Machine {
    /// Returns the IDs of all jobs after `id` in order, each with whether it is a message or a dead
    /// letter of `queue`. Unlike a search by state, this misses no job that changes its state
    /// between two calls.
    pub fn jobs_after(&self, id: JobId, queue: &TubeName) -> impl Iterator<Item = (JobId, bool)> {
        let queue = self.tube_id(queue);
        self.jobs.after(id).map(move |job| {
            (
                job.id,
                queue.is_some_and(|queue| self.locate_message(queue, job.id).is_some()),
            )
        })
    }

    /// Returns the state of a message, or of a job in a plain tube.
    pub fn message(&self, id: JobId) -> Option<MessageView> {
        let job = self.jobs.get(id)?;
        let reservation = self.reservations.get(&id);
        let attributes = self.attributes.get(&id).map(|boxed| &**boxed);
        let message_group =
            attributes.and_then(|attributes| self.message_groups.get(&attributes.message_group?));
        let is_dead_letter = attributes.is_some_and(|attributes| attributes.dead_letter.is_some());
        let (phase, until) = match job.state {
            PackedState::Ready(_) => (Phase::Ready, None),
            PackedState::Delayed(until) => (Phase::Delayed, Some(until)),
            PackedState::Reserved => (
                Phase::InFlight,
                reservation.map(|reservation| match reservation.holder {
                    SessionId::PROVISIONAL => {
                        reservation.reserved_at.after(reservation.initial_ttr)
                    }
                    _ => reservation.deadline,
                }),
            ),
            PackedState::Buried(_) => (Phase::Dead, None),
        };
        Some(MessageView {
            job: id,
            queue: self.tubes.get(job.tube)?.name.clone(),
            phase,
            created: job.created,
            until,
            holder: reservation.map(|reservation| reservation.holder),
            worker: reservation.and_then(|_| self.worker_of(id).cloned()),
            reserved_at: reservation
                .map(|reservation| reservation.reserved_at)
                .filter(|since| since.0 > 0),
            priority: job.priority,
            timeout: self.ttr_of(job),
            attempt: job.reserves,
            failures: attributes.map_or(0, |attributes| attributes.failures),
            error: attributes.map_or_else(String::new, |attributes| attributes.error.clone()),
            key: message_group.map(|message_group| message_group.key.clone()),
            labels: attributes.map_or_else(Vec::new, |attributes| attributes.labels.clone()),
            dead_letter: attributes
                .filter(|_| is_dead_letter)
                .and_then(|attributes| attributes.dead_letter.clone()),
            body_bytes: job.body_bytes,
            trailer_bytes: self.trailer_bytes(id),
            first_delivered: attributes
                .map(|entry| entry.first_delivered)
                .filter(|at| at.0 > 0),
        })
    }

    /// Lists the messages of a queue, or the jobs of a plain tube, that are in `phase`, starting at
    /// `cursor`.
    ///
    /// Ready messages without a key come first, by priority and order, followed by those of each
    /// message group. Delayed messages are sorted by due time, messages in flight by ID, and buried
    /// ones by time of burial. One call examines at most `examine_max` entries, and returns at most
    /// `limit` messages that pass `filter`.
    ///
    /// `Phase::Dead` lists only the messages that are buried here. [`Self::dead_letters`] lists
    /// those that moved to another queue.
    pub fn messages(
        &self,
        name: &TubeName,
        phase: Phase,
        cursor: Option<MessageCursor>,
        limit: usize,
        examine_max: usize,
        filter: impl Fn(&MessageView) -> bool,
    ) -> Option<MessageViewPage> {
        let id = *self.tube_ids.get(name)?;
        let tube = self.tubes.get(id)?;
        let from = cursor.unwrap_or_default();
        Some(match phase {
            Phase::Ready => {
                self.ready_messages(name, KeyFilter::Any, cursor, (limit, examine_max), filter)?
            }
            Phase::Delayed => {
                let start = (Timestamp(from.primary), JobId(from.job));
                let entries = tube.delayed.range(start..).map(|(until, job)| {
                    let cursor = MessageCursor {
                        primary: until.0,
                        job: job.0,
                        ..MessageCursor::default()
                    };
                    (cursor, Some(*job))
                });
                self.collect_page(entries, limit, examine_max, filter)
            }
            Phase::InFlight if tube.reserved == 0 => MessageViewPage::default(),
            Phase::InFlight => {
                let mut foreign = 0_usize;
                let reservations = self
                    .reservations
                    .range(JobId(from.job)..)
                    .filter(|(job, _)| {
                        let is_own = self.jobs.get(**job).is_some_and(|job| job.tube == id);
                        foreign = foreign.saturating_add(usize::from(!is_own));
                        is_own || foreign > UNCOUNTED_RESERVATIONS_MAX
                    });
                let entries = reservations.map(|(job, _)| {
                    let cursor = MessageCursor {
                        job: job.0,
                        ..MessageCursor::default()
                    };
                    (cursor, Some(*job))
                });
                let in_queue = |view: &MessageView| view.queue == *name && filter(view);
                self.collect_page(entries, limit, examine_max, in_queue)
            }
            Phase::Dead => {
                let entries = tube.buried.range(from.primary..).map(|(sequence, job)| {
                    let cursor = MessageCursor {
                        primary: *sequence,
                        job: job.0,
                        ..MessageCursor::default()
                    };
                    (cursor, Some(*job))
                });
                self.collect_page(entries, limit, examine_max, filter)
            }
        })
    }

    /// Lists a queue's keyed messages, key by key in order of arrival, optionally only those in
    /// `phase`. The limits work as in [`Self::messages`].
    pub fn keyed_messages(
        &self,
        name: &TubeName,
        keys: KeyFilter<'_>,
        phase: Option<Phase>,
        cursor: Option<MessageCursor>,
        (limit, examine_max): (usize, usize),
        filter: impl Fn(&MessageView) -> bool,
    ) -> Option<MessageViewPage> {
        let managed = self.managed(self.queue_named(name)?)?;
        let from = cursor.unwrap_or_default();
        let start = (
            MessageGroupId(from.message_group),
            from.secondary,
            JobId(from.job),
        );
        let groups = message_groups_of(managed, keys);
        let start = start.max((groups.start, 0, JobId(0)));
        let entries = managed
            .arrival_order
            .starting_at(start, phase.is_none_or(|phase| phase == Phase::Ready))
            .take_while(|(message_group, ..)| groups.contains(message_group))
            .map(|(message_group, order, job)| {
                let cursor = MessageCursor {
                    message_group: message_group.0,
                    primary: 0,
                    secondary: *order,
                    job: job.0,
                };
                (cursor, Some(*job))
            });
        Some(self.collect_page(entries, limit, examine_max, |view| {
            phase.is_none_or(|phase| phase == view.phase) && filter(view)
        }))
    }

    /// Returns a tube's messages, newest first, among the `examine_max` newest jobs of all tubes.
    pub fn newest_messages(
        &self,
        tube: TubeId,
        examine_max: usize,
    ) -> impl Iterator<Item = MessageView> + '_ {
        let jobs = self.jobs.iter().rev().take(examine_max);
        jobs.filter(move |job| job.tube == tube)
            .filter_map(|job| self.message(job.id))
    }

    /// Returns the reserved jobs in order of ID, starting at `from`.
    pub fn reserved_jobs(&self, from: JobId) -> impl Iterator<Item = RunningJob<'_>> {
        self.reservations
            .range(from..)
            .filter_map(|(id, reservation)| {
                let tube = self.tubes.get(self.jobs.get(*id)?.tube)?;
                let is_orphaned = reservation.holder == SessionId::ORPHAN;
                Some(RunningJob {
                    job: *id,
                    queue: &tube.name,
                    since: reservation.reserved_at,
                    has_timeout: reservation.initial_ttr != Seconds(u32::MAX),
                    orphaned_until: is_orphaned.then_some(reservation.deadline),
                })
            })
    }

    /// Lists the ready messages without a key, and then those of each message group. The limits
    /// work as in [`Self::messages`].
    pub fn ready_messages(
        &self,
        name: &TubeName,
        keys: KeyFilter<'_>,
        cursor: Option<MessageCursor>,
        (limit, examine_max): (usize, usize),
        filter: impl Fn(&MessageView) -> bool,
    ) -> Option<MessageViewPage> {
        let state = self.tube_by_name(name)?;
        let from = cursor.unwrap_or_default();
        let ready_key_at = |priority: u64, order, job| ReadyKey {
            priority: Priority(u32::try_from(priority).unwrap_or(u32::MAX)),
            in_flight: 0,
            order,
            job: JobId(job),
        };
        let message_group = from.message_group;
        let start = ready_key_at(from.primary, from.secondary, from.job);
        let cursor_of = |message_group: u64, ready_key: &ReadyKey| MessageCursor {
            message_group,
            primary: u64::from(ready_key.priority.0),
            secondary: ready_key.order,
            job: ready_key.job.0,
        };
        let has_unkeyed = message_group == 0 && !matches!(keys, KeyFilter::Only(_));
        let unkeyed = has_unkeyed.then(|| state.ready.range(start..));
        let unkeyed = (unkeyed.into_iter().flatten())
            .map(|ready_key| (cursor_of(0, ready_key), Some(ready_key.job)));
        let keyed = state.managed.iter().flat_map(|managed| {
            let groups = message_groups_of(managed, keys);
            let start = (MessageGroupId(message_group), start).max((groups.start, ReadyKey::FIRST));
            let entries = managed.keyed_ready.range(start..);
            entries.take_while(move |(message_group, _)| groups.contains(message_group))
        });
        let keyed = keyed.map(|(message_group, ready_key)| {
            (cursor_of(message_group.0, ready_key), Some(ready_key.job))
        });
        Some(self.collect_page(unkeyed.chain(keyed), limit, examine_max, filter))
    }

    /// Builds a page from `entries`. An entry without a job ID is skipped, but counts toward
    /// `examine_max`.
    pub(super) fn collect_page(
        &self,
        entries: impl Iterator<Item = (MessageCursor, Option<JobId>)>,
        limit: usize,
        examine_max: usize,
        filter: impl Fn(&MessageView) -> bool,
    ) -> MessageViewPage {
        let mut page = MessageViewPage::default();
        for (cursor, job) in entries {
            if page.messages.len() >= limit || page.examined >= examine_max {
                page.next = Some(cursor);
                return page;
            }
            page.examined = page.examined.saturating_add(1);
            page.messages
                .extend(job.and_then(|job| self.message(job)).filter(&filter));
        }
        page
    }

    /// Lists up to `limit` keys that have messages, in sorted order, starting after the key
    /// `after`. An empty `after` starts at the first key.
    pub fn keys(&self, name: &TubeName, after: &str, limit: usize) -> Option<Vec<KeyView>> {
        let managed = self.managed(*self.tube_ids.get(name)?)?;
        let from = match after {
            "" => Bound::Unbounded,
            after => Bound::Excluded(after),
        };
        let message_groups = managed
            .message_group_ids
            .range::<str, _>((from, Bound::Unbounded));
        let view = |(key, id): (&String, &MessageGroupId)| {
            let message_group = self.message_groups.get(id)?;
            let blocker = match managed.per_key_of(*id) {
                per_key if message_group.free_slots(&per_key) > 0 => KeyBlocker::Rate,
                per_key if per_key.ordered => KeyBlocker::Order,
                _ => KeyBlocker::Concurrency,
            };
            Some(KeyView {
                key: key.clone(),
                waiting: message_group.ready.into(),
                in_flight: message_group.in_flight.into(),
                messages: message_group.messages,
                is_full: managed.is_key_full(message_group.messages),
                blocker: (message_group.ready > 0 && message_group.head.is_none())
                    .then_some(blocker),
            })
        };
        Some(message_groups.take(limit).filter_map(view).collect())
    }

    /// Returns a queue's ready messages with their delivery counts. If keys are ordered, the
    /// messages behind the head of a key, and those of a blocked key, are left out. A head may
    /// appear twice.
    pub fn delivery_candidates(
        &self,
        name: &TubeName,
    ) -> impl DoubleEndedIterator<Item = (JobId, u32)> {
        let tube = self.tube_by_name(name);
        let managed = tube.and_then(|tube| tube.managed.as_ref());
        let heads = managed.into_iter().flat_map(|managed| &managed.heads);
        let unkeyed = tube.into_iter().flat_map(|tube| &tube.ready);
        let unordered = managed.filter(|managed| !managed.config.policy.per_key.ordered);
        let keyed = unordered
            .into_iter()
            .flat_map(|managed| &managed.keyed_ready);
        let all = heads
            .chain(unkeyed)
            .chain(keyed.map(|(_, ready_key)| ready_key));
        all.filter_map(|ready_key| Some((ready_key.job, self.jobs.get(ready_key.job)?.reserves)))
    }
}

/// Returns the range of the message groups whose keys pass the filter.
pub(super) fn message_groups_of(
    queue: &ManagedQueue,
    keys: KeyFilter<'_>,
) -> Range<MessageGroupId> {
    let ids = match keys {
        KeyFilter::Any => 0..u64::MAX,
        KeyFilter::Unkeyed => 0..0,
        KeyFilter::Only(key) => match queue.message_group_ids.get(key) {
            Some(id) => id.0..id.0.saturating_add(1),
            None => 0..0,
        },
    };
    MessageGroupId(ids.start)..MessageGroupId(ids.end)
}
