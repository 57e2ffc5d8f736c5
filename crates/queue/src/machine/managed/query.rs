//! Read-only queries about queues, messages and documents. Several of them also accept a plain tube, and present its
//! jobs as messages.

use bytes::Bytes;
use trellis_types::{JobId, Timestamp, TubeName};

use super::super::{Machine, jobs::PackedState};
use crate::{
    TubeId,
    managed::{
        Cutoff, Document, DocumentKind, KeyView, ManagedView, MessageView, Phase, QueueConfig,
        QueueView, Resolution, TimeSeries, Totals,
    },
};

/// The position at which a listing of messages continues. The meaning of the sort keys depends on the listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCursor {
    /// The message group's ID, or 0 for messages without a key and in listings that are not grouped by key.
    pub message_group: u64,
    /// The first sort key: a priority, a due time or a burial sequence number.
    pub primary: u64,
    /// The second sort key: an order number or an arrival sequence number.
    pub secondary: u64,
    /// The message ID.
    pub job: u64,
}

/// One page of a listing of messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageViewPage {
    pub messages: Vec<MessageView>,
    /// The position of the first entry that was not examined, or `None` at the end of the listing.
    pub next: Option<MessageCursor>,
    /// The number of entries examined, including those that were skipped or filtered out.
    pub examined: usize,
}

impl Machine {
    /// Returns the settings and counts of a queue or plain tube, or `None` if it does not exist.
    pub fn queue(&self, name: &TubeName, now: Timestamp) -> Option<QueueView> {
        let id = *self.tube_ids.get(name)?;
        let tube = self.tubes.get(id)?;
        let tube_view = self.tube(name, now)?;
        Some(QueueView {
            name: name.clone(),
            managed: tube.managed.as_ref().map(|managed| ManagedView {
                version: managed.config.version,
                policy: managed.config.policy.clone(),
                annotations: managed.config.annotations.clone(),
                totals: managed.counters.totals,
                operations_today: self.operations_today(id, now),
                dead_letter_sources: managed.dead_letter_sources,
                deleting: managed.config.deleting,
            }),
            ready: tube_view.ready,
            delayed: tube_view.delayed,
            in_flight: tube_view.reserved,
            buried: tube_view.buried,
            bytes: tube.bytes,
            oldest: self.oldest_ready(name),
            waiting: tube_view.waiting,
            paused: tube.is_paused().then_some(tube_view.pause_left_seconds),
        })
    }

    /// Returns the ID of a queue or plain tube.
    pub fn tube_id(&self, name: &TubeName) -> Option<TubeId> {
        self.tube_ids.get(name).copied()
    }

    /// Returns `None` if the tube does not exist or is a plain tube.
    pub fn queue_name(&self, tube: TubeId) -> Option<&TubeName> {
        let tube = self.tubes.get(tube)?;
        tube.managed.as_ref().map(|_| &tube.name)
    }

    /// Returns whether a managed queue has this name. A plain tube does not count.
    pub fn is_queue(&self, name: &TubeName) -> bool {
        self.queue_named(name).is_some()
    }

    /// Returns all queues, in the order in which their tubes were created.
    pub fn queues(&self) -> impl Iterator<Item = (&TubeName, &QueueConfig)> + '_ {
        let tubes = self.tubes.values();
        tubes.filter_map(|tube| Some((&tube.name, &tube.managed.as_ref()?.config)))
    }

    /// Returns the queues that [may have a consumer](QueueConfig::may_have_consumer).
    pub fn queues_with_consumers(&self) -> impl Iterator<Item = (&TubeName, &QueueConfig)> + '_ {
        self.queues_with_consumers.iter().filter_map(|id| {
            let tube = self.tubes.get(*id)?;
            Some((&tube.name, &tube.managed.as_ref()?.config))
        })
    }

    /// Returns the configuration and totals of a queue.
    pub fn settings(&self, name: &TubeName) -> Option<(&QueueConfig, &Totals)> {
        let managed = self.managed(*self.tube_ids.get(name)?)?;
        Some((&managed.config, &managed.counters.totals))
    }

    /// See [`QueueConfig::annotations`].
    pub fn annotations(&self, name: &TubeName) -> Option<&Bytes> {
        let tube = self.queue_named(name)?;
        Some(&self.managed(tube)?.config.annotations)
    }

    /// Returns a queue's statistics over time at the given resolution.
    pub fn time_series(&self, name: &TubeName, resolution: Resolution) -> Option<&TimeSeries> {
        let tube = *self.tube_ids.get(name)?;
        Some(self.managed(tube)?.stats.series(resolution))
    }

    /// Counts a queue's failed deliveries in the current minute and the 59 before it. Returns `None` if there is no
    /// such queue.
    pub fn failures_last_hour(&self, name: &TubeName, now: Timestamp) -> Option<u64> {
        let managed = self.managed(*self.tube_ids.get(name)?)?;
        let series = managed.stats.series(Resolution::Minute);
        let first_bucket = Resolution::Minute.bucket_at(now).saturating_sub(59);
        let closed = series
            .closed
            .iter()
            .filter(|bucket| bucket.number >= first_bucket);
        let current = managed.counters.totals.since(&series.totals_at_start);
        let current = Some(current.failed).filter(|_| series.current_bucket >= first_bucket);
        let all = closed.map(|bucket| bucket.totals.failed).chain(current);
        Some(all.fold(0, u64::saturating_add))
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
            PackedState::Ready => (Phase::Ready, None),
            PackedState::Delayed(until) => (Phase::Delayed, Some(until)),
            PackedState::Reserved => (
                Phase::InFlight,
                reservation.map(|reservation| reservation.deadline),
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

    /// Lists the messages of a queue, or the jobs of a plain tube, that are in `phase`, starting at `cursor`.
    ///
    /// Ready messages without a key come first, by priority and order, followed by those of each message group. Delayed
    /// messages are sorted by due time, messages in flight by ID, and buried ones by time of burial. One call examines
    /// at most `examine_max` entries, and returns at most `limit` messages that pass `filter`.
    ///
    /// `Phase::Dead` lists only the messages that are buried here. [`Self::dead_letters`] lists those that moved to
    /// another queue.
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
            Phase::Ready => self.list_ready(id, from, limit, examine_max, filter),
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
            Phase::InFlight => {
                let reservations = self.reservations.range(JobId(from.job)..);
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

    /// Returns the reserved jobs in order of ID, starting at `from`. Each comes with its tube and the start of its
    /// reservation, which is 0 if unknown.
    pub fn reserved_jobs(
        &self,
        from: JobId,
    ) -> impl Iterator<Item = (JobId, &TubeName, Timestamp)> + '_ {
        self.reservations
            .range(from..)
            .filter_map(|(id, reservation)| {
                let tube = self.tubes.get(self.jobs.get(*id)?.tube)?;
                Some((*id, &tube.name, reservation.reserved_at))
            })
    }

    /// Lists the ready messages without a key, and then those of each message group.
    fn list_ready(
        &self,
        tube: TubeId,
        from: MessageCursor,
        limit: usize,
        examine_max: usize,
        filter: impl Fn(&MessageView) -> bool,
    ) -> MessageViewPage {
        use super::super::jobs::ReadyKey;
        use crate::managed::MessageGroupId;
        use trellis_types::Priority;

        let ready_key_at = |priority: u64, order, job| ReadyKey {
            priority: Priority(u32::try_from(priority).unwrap_or(u32::MAX)),
            order,
            job: JobId(job),
        };
        let Some(state) = self.tubes.get(tube) else {
            return MessageViewPage {
                messages: Vec::new(),
                next: None,
                examined: 0,
            };
        };
        let message_group = from.message_group;
        let start = ready_key_at(from.primary, from.secondary, from.job);
        let cursor_of = |message_group: u64, ready_key: &ReadyKey| MessageCursor {
            message_group,
            primary: u64::from(ready_key.priority.0),
            secondary: ready_key.order,
            job: ready_key.job.0,
        };
        // The ready set also contains the heads of message groups, which are listed later. Skipping one takes time, so
        // it counts as examined.
        let unkeyed = state.ready.range(start..).map(|ready_key| {
            let job = self
                .message_group_of(ready_key.job)
                .is_none()
                .then_some(ready_key.job);
            (cursor_of(0, ready_key), job)
        });
        let head_count = state
            .managed
            .as_ref()
            .map_or(0, |managed| managed.head_count);
        let has_unkeyed = message_group == 0 && state.ready.len() > head_count;
        let unkeyed = has_unkeyed.then_some(unkeyed).into_iter().flatten();
        let keyed = state.managed.iter().flat_map(|managed| {
            managed
                .keyed_ready
                .range((MessageGroupId(message_group), start)..)
        });
        let keyed = keyed.map(|(message_group, ready_key)| {
            (cursor_of(message_group.0, ready_key), Some(ready_key.job))
        });
        self.collect_page(unkeyed.chain(keyed), limit, examine_max, filter)
    }

    /// Builds a page from `entries`. An entry without a job ID is skipped, but counts toward `examine_max`.
    pub(super) fn collect_page(
        &self,
        entries: impl Iterator<Item = (MessageCursor, Option<JobId>)>,
        limit: usize,
        examine_max: usize,
        filter: impl Fn(&MessageView) -> bool,
    ) -> MessageViewPage {
        let mut page = MessageViewPage {
            messages: Vec::new(),
            next: None,
            examined: 0,
        };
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

    /// Lists up to `limit` keys that have messages, in sorted order, starting after the key `after`. An empty `after`
    /// starts at the first key.
    pub fn keys(&self, name: &TubeName, after: &str, limit: usize) -> Option<Vec<KeyView>> {
        use std::ops::Bound;

        let managed = self.managed(*self.tube_ids.get(name)?)?;
        let from = match after {
            "" => Bound::Unbounded,
            after => Bound::Excluded(after),
        };
        let message_groups = managed
            .message_group_ids
            .range::<str, _>((from, Bound::Unbounded));
        let view = |(key, id): (&String, &crate::managed::MessageGroupId)| {
            let message_group = self.message_groups.get(id)?;
            let lowest = super::super::jobs::ReadyKey {
                priority: trellis_types::Priority(0),
                order: 0,
                job: JobId(0),
            };
            let waiting = managed
                .keyed_ready
                .range((*id, lowest)..)
                .take_while(|(found, _)| found == id)
                .take(READY_PER_KEY_COUNT_MAX)
                .count();
            Some(KeyView {
                key: key.clone(),
                waiting: u64::try_from(waiting).unwrap_or(u64::MAX),
                in_flight: u64::from(message_group.in_flight),
                blocked: waiting > 0 && message_group.head.is_none(),
            })
        };
        Some(message_groups.take(limit).filter_map(view).collect())
    }

    /// Returns the cutoff for a selection of messages that is made now.
    pub fn cutoff(&self) -> Cutoff {
        Cutoff {
            next_job: self.meta.next_job,
            next_sequence: self.meta.next_sequence,
        }
    }

    pub fn document(&self, kind: DocumentKind, name: &str) -> Option<&Document> {
        self.documents.get(self.documents.find(kind, name)?)
    }

    /// Returns all documents of a kind, oldest first.
    pub fn documents(&self, kind: DocumentKind) -> impl Iterator<Item = &Document> + '_ {
        self.documents
            .iter()
            .map(|(_, document)| document)
            .filter(move |document| document.kind == kind)
    }
}

/// A listing of keys counts at most this many ready messages per key. A count of this value means "at least this many".
const READY_PER_KEY_COUNT_MAX: usize = 1_000;
