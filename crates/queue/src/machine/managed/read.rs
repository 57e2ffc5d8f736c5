//! Questions about queues, and about plain tubes as if they were some.

use bytes::Bytes;
use trellis_types::{JobId, Timestamp, TubeName};

use super::super::{Machine, jobs::Standing};
use crate::{
    TubeId,
    managed::{
        Before, Document, DocumentKind, History, KeyView, ManagedView, MessageView, Phase, Queue,
        QueueView, Span, Totals,
    },
};

/// A place in a list of messages: where the next look begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The lane, for messages that have a key; else 0.
    pub lane: u64,
    /// What orders the list first: a priority, a moment, a number.
    pub first: u64,
    /// What orders it next.
    pub second: u64,
    /// The message itself.
    pub job: u64,
}

/// Messages of a list, and where the next ones are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Messages {
    /// In the order of the list.
    pub messages: Vec<MessageView>,
    /// Behind the last one that was looked at; `None` at the end.
    pub next: Option<Cursor>,
    /// How many were looked at.
    pub examined: usize,
}

impl Machine {
    /// What there is to say of a queue or a plain tube; `None` if there is neither.
    pub fn queue(&self, name: &TubeName, now: Timestamp) -> Option<QueueView> {
        let id = *self.names.get(name)?;
        let tube = self.tubes.get(id)?;
        let seen = self.tube(name, now)?;
        Some(QueueView {
            name: name.clone(),
            managed: tube.managed.as_ref().map(|managed| ManagedView {
                version: managed.queue.version,
                policy: managed.queue.policy.clone(),
                notes: managed.queue.notes.clone(),
                totals: managed.counters.totals,
                operations_today: self.operations_today(id, now),
                feeders: managed.feeders,
                deleting: managed.queue.deleting,
            }),
            ready: seen.ready,
            delayed: seen.delayed,
            in_flight: seen.reserved,
            buried: seen.buried,
            bytes: tube.bytes,
            oldest: self.oldest_ready(name),
            waiting: seen.waiting,
            paused: tube.is_paused().then_some(seen.pause_left_seconds),
        })
    }

    /// The ID of a queue or plain tube.
    pub fn tube_id(&self, name: &TubeName) -> Option<TubeId> {
        self.names.get(name).copied()
    }

    /// The name of a queue; `None` if it was deleted.
    pub fn queue_name(&self, tube: TubeId) -> Option<&TubeName> {
        let tube = self.tubes.get(tube)?;
        tube.managed.as_ref().map(|_| &tube.name)
    }

    /// Whether this name is a queue.
    pub fn is_queue(&self, name: &TubeName) -> bool {
        self.queue_named(name).is_some()
    }

    /// All queues, in order of creation.
    pub fn queues(&self) -> impl Iterator<Item = (&TubeName, &Queue)> + '_ {
        let tubes = self.tubes.values();
        tubes.filter_map(|tube| Some((&tube.name, &tube.managed.as_ref()?.queue)))
    }

    /// The queues that [may have a consumer](Queue::may_have_consumer).
    pub fn noted(&self) -> impl Iterator<Item = (&TubeName, &Queue)> + '_ {
        self.noted.iter().filter_map(|id| {
            let tube = self.tubes.get(*id)?;
            Some((&tube.name, &tube.managed.as_ref()?.queue))
        })
    }

    /// The settings and totals of a queue.
    pub fn settings(&self, name: &TubeName) -> Option<(&Queue, &Totals)> {
        let managed = self.managed(*self.names.get(name)?)?;
        Some((&managed.queue, &managed.counters.totals))
    }

    /// What the doors have noted of a queue.
    pub fn notes(&self, name: &TubeName) -> Option<&Bytes> {
        let tube = self.queue_named(name)?;
        Some(&self.managed(tube)?.queue.notes)
    }

    /// The past of a queue in steps of this length.
    pub fn history(&self, name: &TubeName, span: Span) -> Option<&History> {
        let tube = *self.names.get(name)?;
        Some(self.managed(tube)?.past.of(span))
    }

    /// Failures in a queue within an hour, by the minute; `None` for a plain tube.
    pub fn failures_lately(&self, name: &TubeName, now: Timestamp) -> Option<u64> {
        let managed = self.managed(*self.names.get(name)?)?;
        let history = managed.past.of(Span::Minute);
        let first = Span::Minute.step_at(now).saturating_sub(59);
        let past = history.past.iter().filter(|step| step.number >= first);
        let latest = managed.counters.totals.since(&history.before);
        let latest = Some(latest.failed).filter(|_| history.now >= first);
        let all = past.map(|step| step.totals.failed).chain(latest);
        Some(all.fold(0, u64::saturating_add))
    }

    /// What there is to say of a message or a plain job.
    pub fn message(&self, id: JobId) -> Option<MessageView> {
        let job = self.jobs.get(id)?;
        let hold = self.holds.get(&id);
        let attributes = self.attributes.get(&id).map(|boxed| &**boxed);
        let lane = attributes.and_then(|attributes| self.lanes.get(&attributes.lane?));
        let died = attributes.is_some_and(|attributes| attributes.death.is_some());
        let (phase, until) = match job.standing {
            Standing::Ready => (Phase::Ready, None),
            Standing::Delayed(until) => (Phase::Delayed, Some(until)),
            Standing::Reserved => (Phase::InFlight, hold.map(|hold| hold.deadline)),
            Standing::Buried(_) => (Phase::Dead, None),
        };
        Some(MessageView {
            job: id,
            queue: self.tubes.get(job.tube)?.name.clone(),
            phase,
            created: job.created,
            until,
            holder: hold.map(|hold| hold.holder),
            worker: hold.and_then(|_| self.worker_of(id).cloned()),
            since: hold.map(|hold| hold.since).filter(|since| since.0 > 0),
            priority: job.priority,
            timeout: self.ttr_of(job),
            attempt: job.reserves,
            failures: attributes.map_or(0, |attributes| attributes.failures),
            error: attributes.map_or_else(String::new, |attributes| attributes.error.clone()),
            key: lane.map(|lane| lane.key.clone()),
            labels: attributes.map_or_else(Vec::new, |attributes| attributes.labels.clone()),
            death: attributes
                .filter(|_| died)
                .and_then(|attributes| attributes.death.clone()),
            body_bytes: job.body_bytes,
            trailer_bytes: self.trailer_bytes(id),
            first_delivered: attributes
                .map(|it| it.first_delivered)
                .filter(|at| at.0 > 0),
        })
    }

    /// Messages of a queue, or jobs of a plain tube, in one phase, from `cursor` on: in the order in which
    /// they will be delivered, become ready, or were buried; messages with a key lane by lane. Those in
    /// flight come by id. Looks at `examine` at most and returns up to `limit` of which `wanted` is true.
    ///
    /// The dead ones are those that are buried here; [`Self::dead_letters`] has those that fell elsewhere.
    pub fn messages(
        &self,
        name: &TubeName,
        phase: Phase,
        cursor: Option<Cursor>,
        limit: usize,
        examine: usize,
        wanted: impl Fn(&MessageView) -> bool,
    ) -> Option<Messages> {
        let id = *self.names.get(name)?;
        let tube = self.tubes.get(id)?;
        let from = cursor.unwrap_or_default();
        Some(match phase {
            Phase::Ready => self.list_ready(id, from, limit, examine, wanted),
            Phase::Delayed => {
                let start = (Timestamp(from.first), JobId(from.job));
                let list = tube.delayed.range(start..).map(|(until, job)| {
                    let cursor = Cursor {
                        first: until.0,
                        job: job.0,
                        ..Cursor::default()
                    };
                    (cursor, Some(*job))
                });
                self.collect(list, limit, examine, wanted)
            }
            Phase::InFlight => {
                let held = self.holds.range(JobId(from.job)..);
                let list = held.map(|(job, _)| {
                    let cursor = Cursor {
                        job: job.0,
                        ..Cursor::default()
                    };
                    (cursor, Some(*job))
                });
                let here = |view: &MessageView| view.queue == *name && wanted(view);
                self.collect(list, limit, examine, here)
            }
            Phase::Dead => {
                let list = tube.buried.range(from.first..).map(|(sequence, job)| {
                    let cursor = Cursor {
                        first: *sequence,
                        job: job.0,
                        ..Cursor::default()
                    };
                    (cursor, Some(*job))
                });
                self.collect(list, limit, examine, wanted)
            }
        })
    }

    /// Messages that workers have, by id from `from` on: where each is, and since when; 0 if that is not known.
    pub fn held(&self, from: JobId) -> impl Iterator<Item = (JobId, &TubeName, Timestamp)> + '_ {
        self.holds.range(from..).filter_map(|(id, hold)| {
            let tube = self.tubes.get(self.jobs.get(*id)?.tube)?;
            Some((*id, &tube.name, hold.since))
        })
    }

    /// First those without a key, then lane by lane.
    fn list_ready(
        &self,
        tube: TubeId,
        from: Cursor,
        limit: usize,
        examine: usize,
        wanted: impl Fn(&MessageView) -> bool,
    ) -> Messages {
        use super::super::jobs::Place;
        use crate::managed::LaneId;
        use trellis_types::Priority;

        let place_at = |priority: u64, order, job| Place {
            priority: Priority(u32::try_from(priority).unwrap_or(u32::MAX)),
            order,
            job: JobId(job),
        };
        let Some(held) = self.tubes.get(tube) else {
            return Messages {
                messages: Vec::new(),
                next: None,
                examined: 0,
            };
        };
        let lane = from.lane;
        let start = place_at(from.first, from.second, from.job);
        let cursor_of = |lane: u64, place: &Place| Cursor {
            lane,
            first: u64::from(place.priority.0),
            second: place.order,
            job: place.job.0,
        };
        // Those with a key come later. To pass over them is work, too.
        let plain = held.ready.range(start..).map(|place| {
            let job = self.lane_of(place.job).is_none().then_some(place.job);
            (cursor_of(0, place), job)
        });
        let shown = held.managed.as_ref().map_or(0, |managed| managed.shown);
        let has_plain = lane == 0 && held.ready.len() > shown;
        let plain = has_plain.then_some(plain).into_iter().flatten();
        let keyed = held
            .managed
            .iter()
            .flat_map(|managed| managed.keyed.range((LaneId(lane), start)..));
        let keyed = keyed.map(|(lane, place)| (cursor_of(lane.0, place), Some(place.job)));
        self.collect(plain.chain(keyed), limit, examine, wanted)
    }

    pub(super) fn collect(
        &self,
        list: impl Iterator<Item = (Cursor, Option<JobId>)>,
        limit: usize,
        examine: usize,
        wanted: impl Fn(&MessageView) -> bool,
    ) -> Messages {
        let mut found = Messages {
            messages: Vec::new(),
            next: None,
            examined: 0,
        };
        for (cursor, job) in list {
            if found.messages.len() >= limit || found.examined >= examine {
                found.next = Some(cursor);
                return found;
            }
            found.examined = found.examined.saturating_add(1);
            found
                .messages
                .extend(job.and_then(|job| self.message(job)).filter(&wanted));
        }
        found
    }

    /// The keys of a queue that have messages, from `after` on.
    pub fn keys(&self, name: &TubeName, after: &str, limit: usize) -> Option<Vec<KeyView>> {
        use std::ops::Bound;

        let managed = self.managed(*self.names.get(name)?)?;
        let from = match after {
            "" => Bound::Unbounded,
            after => Bound::Excluded(after),
        };
        let lanes = managed.keys.range::<str, _>((from, Bound::Unbounded));
        let view = |(key, id): (&String, &crate::managed::LaneId)| {
            let lane = self.lanes.get(id)?;
            let least = super::super::jobs::Place {
                priority: trellis_types::Priority(0),
                order: 0,
                job: JobId(0),
            };
            let waiting = managed
                .keyed
                .range((*id, least)..)
                .take_while(|(its, _)| its == id)
                .take(KEY_LOOKS)
                .count();
            Some(KeyView {
                key: key.clone(),
                waiting: u64::try_from(waiting).unwrap_or(u64::MAX),
                in_flight: u64::from(lane.held),
                blocked: waiting > 0 && lane.shown.is_none(),
            })
        };
        Some(lanes.take(limit).filter_map(view).collect())
    }

    /// The moment of a choice that is made now.
    pub fn before(&self) -> Before {
        Before {
            job: self.meta.next_job,
            sequence: self.meta.next_sequence,
        }
    }

    /// A document by its name.
    pub fn document(&self, kind: DocumentKind, name: &str) -> Option<&Document> {
        self.documents.get(self.documents.find(kind, name)?)
    }

    /// All documents of a kind, oldest first.
    pub fn documents(&self, kind: DocumentKind) -> impl Iterator<Item = &Document> + '_ {
        self.documents
            .iter()
            .map(|(_, document)| document)
            .filter(move |document| document.kind == kind)
    }
}

/// How many waiting messages of one key are counted; more is "at least so many".
const KEY_LOOKS: usize = 1_000;
