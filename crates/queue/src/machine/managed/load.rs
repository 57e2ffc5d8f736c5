//! Managed queues as rows, and back.

use std::collections::BTreeMap;

use trellis_types::{SessionId, Timestamp};

use super::{
    super::{
        Machine,
        image::{BadImage, ensure},
        jobs::Place,
    },
    Lane, Managed,
    memo::weight_of as weight_of_memo,
    send::weight_of,
};
use crate::{
    Key, Row, TubeId,
    managed::{
        AttributesRow, CountersRow, DocumentRow, HistoryRow, MemoRow, QueueRow, SegmentRow, Span,
    },
};

/// Rows of queues, kept until the tubes and jobs that they belong to are there.
#[derive(Default)]
pub(in super::super) struct LoadingQueues {
    queues: BTreeMap<TubeId, QueueRow>,
    counters: BTreeMap<TubeId, CountersRow>,
    history: BTreeMap<(TubeId, Span), HistoryRow>,
    segments: BTreeMap<u64, SegmentRow>,
}

impl Machine {
    /// The row of a queue's key as it is now; `None` if there is none (any more).
    pub(in super::super) fn managed_row(&self, key: Key) -> Option<Row> {
        Some(match key {
            Key::Queue(tube) => Row::Queue(Box::new(QueueRow {
                tube,
                queue: self.managed(tube)?.queue.clone(),
            })),
            Key::Counters(tube) => Row::Counters(Box::new(CountersRow {
                tube,
                counters: self.managed(tube)?.counters,
            })),
            Key::History(tube, span) => Row::History(Box::new(HistoryRow {
                tube,
                span,
                history: self.managed(tube)?.past.of(span).clone(),
            })),
            Key::Attributes(job) => Row::Attributes(Box::new(AttributesRow {
                job,
                attributes: (**self.attributes.get(&job)?).clone(),
            })),
            Key::Lane(id) => Row::Lane(Box::new(self.lanes.get(&id)?.row(id))),
            Key::Memo(hash) => Row::Memo(Box::new(MemoRow {
                hash,
                memo: self.memos.get(hash)?.clone(),
            })),
            Key::Document(id) => Row::Document(Box::new(DocumentRow {
                id,
                document: self.documents.get(id)?.clone(),
            })),
            Key::Segment(number) => Row::Segment(Box::new(self.segment_row(number)?)),
            Key::Meta
            | Key::Worker(_)
            | Key::Tube(_)
            | Key::Job(_)
            | Key::Origin(_)
            | Key::Wait(_)
            | Key::Routing => return None,
        })
    }

    /// All rows that only queues have.
    pub(in super::super) fn managed_rows(&self) -> impl Iterator<Item = Row> + '_ {
        let queues = self
            .tubes
            .iter()
            .filter(|(_, tube)| tube.managed.is_some())
            .flat_map(|(id, _)| {
                [Key::Queue(id), Key::Counters(id)]
                    .into_iter()
                    .chain(Span::ALL.map(|span| Key::History(id, span)))
            });
        let attributes = self.attributes.keys().map(|job| Key::Attributes(*job));
        let lanes = self.lanes.keys().map(|lane| Key::Lane(*lane));
        let memos = self.memos.iter().map(|(hash, _)| Key::Memo(*hash));
        let documents = self.documents.iter().map(|(id, _)| Key::Document(id));
        queues
            .chain(attributes)
            .chain(lanes)
            .chain(memos)
            .chain(documents)
            .chain(self.segments.keys().map(|number| Key::Segment(*number)))
            .filter_map(|key| self.managed_row(key))
    }

    /// Takes what needs no tube or job to be there. False if it is there twice.
    pub(in super::super) fn load_queue_row(
        &mut self,
        row: Row,
        loading: &mut LoadingQueues,
    ) -> bool {
        match row {
            Row::Queue(row) => loading.queues.insert(row.tube, *row).is_none(),
            Row::Counters(row) => loading.counters.insert(row.tube, *row).is_none(),
            Row::History(row) => {
                let key = (row.tube, row.span);
                loading.history.insert(key, *row).is_none()
            }
            Row::Attributes(row) => {
                let weight = weight_of(&row.attributes);
                self.counts.extras = self.counts.extras.saturating_add(weight);
                let attributes = Box::new(row.attributes);
                self.attributes.insert(row.job, attributes).is_none()
            }
            Row::Lane(row) => {
                let lane = Lane::new(row.tube, row.key, row.order);
                self.lanes.insert(row.id, lane).is_none()
            }
            Row::Memo(row) => {
                let weight = weight_of_memo(&row.memo);
                self.counts.extras = self.counts.extras.saturating_add(weight);
                self.memos.insert(row.hash, row.memo).is_none()
            }
            Row::Document(row) => {
                self.counts.extras = self.counts.extras.saturating_add(1);
                self.documents.insert(row.id, row.document)
            }
            Row::Segment(row) => loading.segments.insert(row.number, *row).is_none(),
            Row::Meta(_)
            | Row::Worker(_)
            | Row::Tube(_)
            | Row::Job(_)
            | Row::Origin(_)
            | Row::Wait(_)
            | Row::Routing(_) => false,
        }
    }

    /// Makes queues of their tubes, before jobs are put in order.
    pub(in super::super) fn load_queues(&mut self, loading: LoadingQueues) -> Result<(), BadImage> {
        let LoadingQueues {
            queues,
            mut counters,
            mut history,
            segments,
        } = loading;
        let mut dead_letters = Vec::new();
        let at_level_3 = self.at_level_3();
        for (id, row) in queues {
            let tube = self.tubes.get_mut(id).ok_or_else(|| {
                BadImage(format!(
                    "there is a policy for tube {}, which does not exist",
                    id.0
                ))
            })?;
            let mut managed = Managed::new(row.queue);
            managed.shares_turn = at_level_3 && managed.queue.policy.per_key.fair;
            let missing = || BadImage(format!("the queue {} has no counters", tube.name));
            managed.counters = counters.remove(&id).ok_or_else(missing)?.counters;
            for span in Span::ALL {
                let row = history.remove(&(id, span)).ok_or_else(missing)?;
                *managed.past.of_mut(span) = row.history;
            }
            let refill = managed.counters.bucket.empty_until;
            self.due.of_queue(id, refill, managed.counters.retain_at);
            dead_letters.extend(managed.queue.policy.dead_letter_queue.clone());
            if managed.queue.may_have_consumer() {
                self.noted.insert(id);
            }
            tube.managed = Some(Box::new(managed));
            self.counts.queues = self.counts.queues.saturating_add(1);
        }
        ensure(counters.is_empty() && history.is_empty(), || {
            "there are counters for a tube that is not a queue".to_owned()
        })?;
        for row in segments.values() {
            self.load_segment(row)?;
        }
        for name in dead_letters {
            let managed = self
                .names
                .get(&name)
                .copied()
                .and_then(|tube| self.managed_mut(tube))
                .ok_or_else(|| BadImage(format!("the dead-letter queue {name} is missing")))?;
            managed.feeders = managed.feeders.saturating_add(1);
        }
        let lanes: Vec<_> = self
            .lanes
            .iter()
            .map(|(id, lane)| (*id, lane.tube, lane.key.clone()))
            .collect();
        for (id, tube, key) in lanes {
            let managed = self
                .managed_mut(tube)
                .ok_or_else(|| BadImage(format!("the key {key:?} does not belong to a queue")))?;
            ensure(managed.keys.insert(key.clone(), id).is_none(), || {
                format!("the key {key:?} has two message groups")
            })?;
        }
        Ok(())
    }

    /// What lies beside the jobs belongs to one; each lane shows what it showed. Called when all jobs are
    /// in order.
    pub(in super::super) fn load_lanes(&mut self) -> Result<(), BadImage> {
        let dead = self.attributes.iter().filter(|(_, it)| it.death.is_some());
        for job in dead.map(|(job, _)| *job).collect::<Vec<_>>() {
            self.index_dead_letter(job, true);
        }
        for (id, attributes) in &self.attributes {
            let tube = self.jobs.get(*id).map(|job| job.tube);
            let lane = attributes.lane.and_then(|lane| self.lanes.get(&lane));
            ensure(
                tube.is_some_and(|tube| self.managed(tube).is_some())
                    && (attributes.lane.is_none() || lane.map(|lane| lane.tube) == tube),
                || format!("job {id} has message metadata but is not in a matching queue"),
            )?;
        }
        self.changed_lanes.clear();
        self.freed.clear();
        for tube in std::mem::take(&mut self.changed_turns) {
            self.show_unkeyed(tube, self.first_unkeyed(tube));
        }
        let lanes: Vec<_> = self.lanes.keys().copied().collect();
        for id in lanes {
            let Some(lane) = self.lanes.get(&id) else {
                continue;
            };
            ensure(lane.messages > 0, || {
                format!("the key {:?} has no messages", lane.key)
            })?;
            let (tube, order) = (lane.tube, lane.order);
            let fair = self
                .managed(tube)
                .is_some_and(|managed| managed.queue.policy.per_key.fair);
            let shown = self.first_of(id).map(|place| match fair {
                true => Place { order, ..place },
                false => place,
            });
            if let Some(lane) = self.lanes.get_mut(&id) {
                lane.shown = shown;
            }
            self.replace_shown(tube, None, shown);
        }
        Ok(())
    }

    /// What holds of queues between any two entries.
    pub(in super::super) fn check_queues(&self) -> Result<(), BadImage> {
        for (_, tube) in self.tubes.iter() {
            let Some(managed) = &tube.managed else {
                continue;
            };
            let totals = managed.counters.totals;
            let came = totals.arrivals();
            let gone = [
                totals.done,
                totals.dropped,
                totals.expired,
                totals.deleted,
                totals.moved_out,
                tube.jobs(),
            ]
            .into_iter()
            .fold(0, u64::saturating_add);
            ensure(came == gone, || {
                format!(
                    "{came} messages entered {}, but {gone} are accounted for",
                    tube.name
                )
            })?;
            let bucket = managed.counters.bucket;
            ensure(
                bucket.empty_until == Timestamp(0) || managed.queue.policy.rate.is_some(),
                || {
                    format!(
                        "the queue {} waits for rate-limit tokens but has no rate limit",
                        tube.name
                    )
                },
            )?;
        }
        Ok(())
    }
}

/// Whether a hold belongs to no session: then it is a lease.
pub(in super::super) fn is_lease(holder: SessionId) -> bool {
    holder == SessionId::default()
}
