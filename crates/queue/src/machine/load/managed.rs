//! Rebuilds the state of managed queues from their rows.

use std::collections::BTreeMap;

use super::error::{LoadError, ensure};
use crate::{
    Feature, Row, TubeId,
    machine::{
        Machine,
        state::{
            ManagedQueue, MessageGroup,
            sizes::{attributes_weight, record_weight},
        },
    },
    managed::{CountersRow, HistorySegmentRow, QueueRow, Resolution, TimeSeriesRow},
};

/// Rows that are set aside during loading, until the tubes that they belong to exist.
#[derive(Default)]
pub(super) struct PendingQueueRows {
    queues: BTreeMap<TubeId, QueueRow>,
    counters: BTreeMap<TubeId, CountersRow>,
    time_series: BTreeMap<(TubeId, Resolution), TimeSeriesRow>,
    segments: BTreeMap<u64, HistorySegmentRow>,
}

impl Machine {
    /// Loads a row, or adds it to `pending` if it needs its tube. Returns false if it is a
    /// duplicate or not a row of managed-queue state.
    pub(super) fn load_queue_row(&mut self, row: Row, pending: &mut PendingQueueRows) -> bool {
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
                let mut message_group = MessageGroup::new(row.tube, row.key, row.order);
                message_group.limited_until = row.limited_until;
                if message_group.is_rate_limited() {
                    self.timers.key_refills.insert((row.limited_until, row.id));
                }
                self.message_groups.insert(row.id, message_group).is_none()
            }
            Row::DedupRecord(row) => {
                let weight = record_weight(&row.record);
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
            | Row::Resumable(_)
            | Row::Tube(_)
            | Row::Job(_)
            | Row::Incarnation(_)
            | Row::BlockedReserve(_)
            | Row::Routing(_) => false,
        }
    }

    /// Attaches the pending rows to their tubes, which makes them queues. This must run before the
    /// jobs are indexed.
    pub(super) fn load_queues(&mut self, pending: PendingQueueRows) -> Result<(), LoadError> {
        let PendingQueueRows {
            queues,
            mut counters,
            mut time_series,
            segments,
        } = pending;
        let mut dead_letter_queues = Vec::new();
        let has_shared_turn = self.has(Feature::SharedTurn);
        for (id, row) in queues {
            let tube = self.tubes.get_mut(id).ok_or_else(|| {
                LoadError(format!(
                    "there is a policy for tube {}, which does not exist",
                    id.0
                ))
            })?;
            let mut managed = ManagedQueue::new(row.config);
            managed.shares_turn = has_shared_turn && managed.config.policy.per_key.fair;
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
            if managed.counters.reindexing.remaining() > 0 {
                self.reindexing.insert(id);
            }
            tube.managed = Some(Box::new(managed));
            self.queue_ids.insert(id);
            self.queue_names.insert(tube.name.clone());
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

    /// Builds the dead-letter index, validates the message attributes, and restores the heads of
    /// message groups. This must run after the jobs are indexed.
    pub(super) fn finish_loading_queues(&mut self) -> Result<(), LoadError> {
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
            self.set_head(id, self.eligible_head(id));
        }
        Ok(())
    }

    /// Loads a segment. The caller must load the queues first, and pass the segments in ascending
    /// order.
    fn load_segment(&mut self, row: &HistorySegmentRow) -> Result<(), LoadError> {
        let (tube, number, segment) = (row.tube, row.number, row.segment);
        let invalid = || format!("history segment {number} does not belong to a queue");
        ensure(self.keeps_history(tube), invalid)?;
        ensure(number < self.meta.next_sequence, || {
            format!("history segment {number} has a number that was never assigned")
        })?;
        self.insert_segment(tube, number, segment);
        self.update_history_timer(tube);
        Ok(())
    }
}
