//! Converts the state of managed queues to rows, rebuilds it from rows, and checks its invariants.

use std::collections::BTreeMap;

use trellis_types::{SessionId, Timestamp};

use super::{
    super::{
        Machine,
        jobs::ReadyKey,
        load::{LoadError, ensure},
    },
    ManagedQueue, MessageGroup,
    dedup::record_weight as dedup_weight,
    send::attributes_weight,
};
use crate::{
    Key, Row, TubeId,
    managed::{
        AttributesRow, CountersRow, DedupRow, DocumentRow, HistorySegmentRow, QueueRow, Resolution,
        TimeSeriesRow,
    },
};

/// Rows that are set aside during loading, until the tubes that they belong to exist.
#[derive(Default)]
pub(in super::super) struct PendingQueueRows {
    queues: BTreeMap<TubeId, QueueRow>,
    counters: BTreeMap<TubeId, CountersRow>,
    time_series: BTreeMap<(TubeId, Resolution), TimeSeriesRow>,
    segments: BTreeMap<u64, HistorySegmentRow>,
}

impl Machine {
    /// Returns the current row for `key`, or `None` if it does not exist or is not a row of managed-queue state.
    pub(in super::super) fn managed_row(&self, key: Key) -> Option<Row> {
        Some(match key {
            Key::Queue(tube) => Row::Queue(Box::new(QueueRow {
                tube,
                config: self.managed(tube)?.config.clone(),
            })),
            Key::Counters(tube) => Row::Counters(Box::new(CountersRow {
                tube,
                counters: self.managed(tube)?.counters,
            })),
            Key::TimeSeries(tube, resolution) => Row::TimeSeries(Box::new(TimeSeriesRow {
                tube,
                resolution,
                series: self.managed(tube)?.stats.series(resolution).clone(),
            })),
            Key::Attributes(job) => Row::Attributes(Box::new(AttributesRow {
                job,
                attributes: (**self.attributes.get(&job)?).clone(),
            })),
            Key::MessageGroup(id) => {
                Row::MessageGroup(Box::new(self.message_groups.get(&id)?.row(id)))
            }
            Key::DedupRecord(hash) => Row::DedupRecord(Box::new(DedupRow {
                hash,
                record: self.dedup_records.get(hash)?.clone(),
            })),
            Key::Document(id) => Row::Document(Box::new(DocumentRow {
                id,
                document: self.documents.get(id)?.clone(),
            })),
            Key::HistorySegment(number) => Row::HistorySegment(Box::new(self.segment_row(number)?)),
            Key::Meta
            | Key::Worker(_)
            | Key::Tube(_)
            | Key::Job(_)
            | Key::Incarnation(_)
            | Key::BlockedReserve(_)
            | Key::Routing => return None,
        })
    }

    /// Returns all rows of managed-queue state.
    pub(in super::super) fn managed_rows(&self) -> impl Iterator<Item = Row> + '_ {
        let queues = self
            .tubes
            .iter()
            .filter(|(_, tube)| tube.managed.is_some())
            .flat_map(|(id, _)| {
                [Key::Queue(id), Key::Counters(id)]
                    .into_iter()
                    .chain(Resolution::ALL.map(|resolution| Key::TimeSeries(id, resolution)))
            });
        let attributes = self.attributes.keys().map(|job| Key::Attributes(*job));
        let message_groups = self
            .message_groups
            .keys()
            .map(|message_group| Key::MessageGroup(*message_group));
        let dedup_records = self
            .dedup_records
            .iter()
            .map(|(hash, _)| Key::DedupRecord(*hash));
        let documents = self.documents.iter().map(|(id, _)| Key::Document(id));
        queues
            .chain(attributes)
            .chain(message_groups)
            .chain(dedup_records)
            .chain(documents)
            .chain(
                self.history_segments
                    .keys()
                    .map(|number| Key::HistorySegment(*number)),
            )
            .filter_map(|key| self.managed_row(key))
    }

    /// Loads a row, or adds it to `pending` if it needs its tube. Returns false if it is a duplicate or not a row of
    /// managed-queue state.
    pub(in super::super) fn load_queue_row(
        &mut self,
        row: Row,
        pending: &mut PendingQueueRows,
    ) -> bool {
        match row {
            Row::Queue(row) => pending.queues.insert(row.tube, *row).is_none(),
            Row::Counters(row) => pending.counters.insert(row.tube, *row).is_none(),
            Row::TimeSeries(row) => {
                let key = (row.tube, row.resolution);
                pending.time_series.insert(key, *row).is_none()
            }
            Row::Attributes(row) => {
                let weight = attributes_weight(&row.attributes);
                self.counts.extra_job_equivalents =
                    self.counts.extra_job_equivalents.saturating_add(weight);
                let attributes = Box::new(row.attributes);
                self.attributes.insert(row.job, attributes).is_none()
            }
            Row::MessageGroup(row) => {
                let message_group = MessageGroup::new(row.tube, row.key, row.order);
                self.message_groups.insert(row.id, message_group).is_none()
            }
            Row::DedupRecord(row) => {
                let weight = dedup_weight(&row.record);
                self.counts.extra_job_equivalents =
                    self.counts.extra_job_equivalents.saturating_add(weight);
                self.dedup_records.insert(row.hash, row.record).is_none()
            }
            Row::Document(row) => {
                self.counts.extra_job_equivalents =
                    self.counts.extra_job_equivalents.saturating_add(1);
                self.documents.insert(row.id, row.document)
            }
            Row::HistorySegment(row) => pending.segments.insert(row.number, *row).is_none(),
            Row::Meta(_)
            | Row::Worker(_)
            | Row::Tube(_)
            | Row::Job(_)
            | Row::Incarnation(_)
            | Row::BlockedReserve(_)
            | Row::Routing(_) => false,
        }
    }

    /// Attaches the pending rows to their tubes, which makes them queues. This must run before the jobs are indexed.
    pub(in super::super) fn load_queues(
        &mut self,
        pending: PendingQueueRows,
    ) -> Result<(), LoadError> {
        let PendingQueueRows {
            queues,
            mut counters,
            mut time_series,
            segments,
        } = pending;
        let mut dead_letter_queues = Vec::new();
        let at_level_3 = self.at_level_3();
        for (id, row) in queues {
            let tube = self.tubes.get_mut(id).ok_or_else(|| {
                LoadError(format!(
                    "there is a policy for tube {}, which does not exist",
                    id.0
                ))
            })?;
            let mut managed = ManagedQueue::new(row.config);
            managed.shares_turn = at_level_3 && managed.config.policy.per_key.fair;
            let missing = || LoadError(format!("the queue {} has no counters", tube.name));
            managed.counters = counters.remove(&id).ok_or_else(missing)?.counters;
            for resolution in Resolution::ALL {
                let row = time_series.remove(&(id, resolution)).ok_or_else(missing)?;
                *managed.stats.series_mut(resolution) = row.series;
            }
            let refill_at = managed.counters.token_bucket.empty_until;
            self.timers
                .restore_queue_timers(id, refill_at, managed.counters.retention_check_at);
            dead_letter_queues.extend(managed.config.policy.dead_letter_queue.clone());
            if managed.config.may_have_consumer() {
                self.queues_with_consumers.insert(id);
            }
            tube.managed = Some(Box::new(managed));
            self.counts.queues = self.counts.queues.saturating_add(1);
        }
        ensure(counters.is_empty() && time_series.is_empty(), || {
            "there are counters for a tube that is not a queue".to_owned()
        })?;
        for row in segments.values() {
            self.load_segment(row)?;
        }
        for name in dead_letter_queues {
            let managed = self
                .tube_ids
                .get(&name)
                .copied()
                .and_then(|tube| self.managed_mut(tube))
                .ok_or_else(|| LoadError(format!("the dead-letter queue {name} is missing")))?;
            managed.dead_letter_sources = managed.dead_letter_sources.saturating_add(1);
        }
        let message_groups: Vec<_> = self
            .message_groups
            .iter()
            .map(|(id, message_group)| (*id, message_group.tube, message_group.key.clone()))
            .collect();
        for (id, tube, key) in message_groups {
            let managed = self
                .managed_mut(tube)
                .ok_or_else(|| LoadError(format!("the key {key:?} does not belong to a queue")))?;
            ensure(
                managed.message_group_ids.insert(key.clone(), id).is_none(),
                || format!("the key {key:?} has two message groups"),
            )?;
        }
        Ok(())
    }

    /// Builds the dead-letter index, validates the message attributes, and restores the heads of message groups. This
    /// must run after the jobs are indexed.
    pub(in super::super) fn finish_loading_queues(&mut self) -> Result<(), LoadError> {
        let dead = self
            .attributes
            .iter()
            .filter(|(_, entry)| entry.dead_letter.is_some());
        for job in dead.map(|(job, _)| *job).collect::<Vec<_>>() {
            self.index_dead_letter(job, true);
        }
        for (id, attributes) in &self.attributes {
            let tube = self.jobs.get(*id).map(|job| job.tube);
            let message_group = attributes
                .message_group
                .and_then(|message_group| self.message_groups.get(&message_group));
            ensure(
                tube.is_some_and(|tube| self.managed(tube).is_some())
                    && (attributes.message_group.is_none()
                        || message_group.map(|message_group| message_group.tube) == tube),
                || format!("job {id} has message metadata but is not in a matching queue"),
            )?;
        }
        self.changed_message_groups.clear();
        self.queues_to_dispatch.clear();
        for tube in std::mem::take(&mut self.changed_shared_turns) {
            self.set_unkeyed_head(tube, self.first_unkeyed(tube));
        }
        let message_groups: Vec<_> = self.message_groups.keys().copied().collect();
        for id in message_groups {
            let Some(message_group) = self.message_groups.get(&id) else {
                continue;
            };
            ensure(message_group.messages > 0, || {
                format!("the key {:?} has no messages", message_group.key)
            })?;
            let (tube, order) = (message_group.tube, message_group.order);
            let fair = self
                .managed(tube)
                .is_some_and(|managed| managed.config.policy.per_key.fair);
            let head = self.eligible_head(id).map(|ready_key| match fair {
                true => ReadyKey { order, ..ready_key },
                false => ready_key,
            });
            if let Some(message_group) = self.message_groups.get_mut(&id) {
                message_group.head = head;
            }
            self.replace_head(tube, None, head);
        }
        Ok(())
    }

    /// Checks two invariants that hold between log entries: a queue's totals account for all its messages, and only a
    /// queue with a rate limit has an empty token bucket.
    pub(in super::super) fn check_queues(&self) -> Result<(), LoadError> {
        for (_, tube) in self.tubes.iter() {
            let Some(managed) = &tube.managed else {
                continue;
            };
            let totals = managed.counters.totals;
            let arrivals = totals.arrivals();
            let accounted_for = [
                totals.done,
                totals.dropped,
                totals.expired,
                totals.deleted,
                totals.moved_out,
                tube.job_count(),
            ]
            .into_iter()
            .fold(0, u64::saturating_add);
            ensure(arrivals == accounted_for, || {
                format!(
                    "{arrivals} messages entered {}, but {accounted_for} are accounted for",
                    tube.name
                )
            })?;
            let bucket = managed.counters.token_bucket;
            ensure(
                bucket.empty_until == Timestamp(0) || managed.config.policy.rate.is_some(),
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

/// Returns whether a reservation with this holder is a message lease, which belongs to no session.
pub(in super::super) fn is_lease(holder: SessionId) -> bool {
    holder == SessionId::default()
}
