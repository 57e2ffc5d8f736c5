//! Assigns history records to segments, and deletes the oldest segments (docs/adr/0019). The records themselves go to
//! the store, and `apply` never reads them.

use std::collections::BTreeMap;

use trellis_types::{JobId, Timestamp, TubeName, limits};

use super::{
    super::{
        Machine,
        image::{BadImage, ensure},
    },
    digest,
};
use crate::{
    Change, Key, Outcome, TubeId,
    managed::{ArchiveView, FiledRecord, Policy, Record, Segment, SegmentRow},
};

/// A segment is closed at this fraction of a queue's limits.
const SEGMENTS_PER_LIMIT: u64 = 32;

/// Each deleted segment costs the store a range deletion.
const SEGMENT_MS_MIN: u64 = 1_000;

/// Changed limits can leave many small segments. Beyond this number, the newest one keeps growing.
const SEGMENTS_MAX: usize = 80;

/// The most segments that one command deletes for lack of disk space. The leader repeats it.
const TRIMMED_AT_ONCE_MAX: usize = 1_000;

/// The size of a record, or of an index entry, without its texts.
const RECORD_BYTES: usize = 96;
const INDEX_BYTES: usize = 32;

/// The segments of one queue.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in super::super) struct Archive {
    pub(super) segments: BTreeMap<u64, Segment>,
    bytes: u64,
    /// When the oldest one expires.
    expires: Option<Timestamp>,
}

impl Machine {
    pub(super) fn keeps_history(&self, tube: TubeId) -> bool {
        self.history_limits(tube).is_some()
    }

    /// The age in milliseconds and the size up to which a queue keeps records.
    fn history_limits(&self, tube: TubeId) -> Option<(u64, u64)> {
        let policy = &self.managed(tube)?.queue.policy;
        let bytes = policy
            .history_bytes
            .unwrap_or(limits::HISTORY_BYTES_DEFAULT);
        Some((policy.history?.as_ms(), bytes))
    }

    /// Hands the records of this entry to the store.
    pub(in super::super) fn file_records(&mut self, out: &mut Outcome) {
        let mut copied = 0_u64;
        for (tube, mut record) in std::mem::take(&mut self.report.records) {
            let Some((_, bytes_max)) = self.history_limits(tube) else {
                continue;
            };
            // The history of a queue that is being deleted is about to go too.
            let is_deleting = self.managed(tube).is_some_and(|it| it.queue.deleting);
            if is_deleting || self.meta.archive_bytes_max == Some(0) {
                self.note_gap(tube, record.at);
                continue;
            }
            if let Some(exit) = &mut record.exit {
                let bytes = u64::from(exit.body_bytes);
                let total = copied.saturating_add(bytes);
                exit.keeps_body = bytes <= limits::HISTORY_BODY_BYTES_MAX.min(bytes_max / 2)
                    && total <= limits::HISTORY_BODIES_PER_ENTRY_BYTES_MAX;
                if exit.keeps_body {
                    copied = total;
                }
            }
            let filed = self.append(tube, record);
            out.changes.extend(filed.map(Box::new).map(Change::Record));
            self.trim_archive(tube);
            self.trim_to_budget();
        }
    }

    fn append(&mut self, tube: TubeId, record: Record) -> Option<FiledRecord> {
        let (age_max, bytes_max) = self.history_limits(tube)?;
        let bytes_max = bytes_max.min(self.meta.archive_bytes_max.unwrap_or(u64::MAX));
        let segments = &self.managed(tube)?.archive.segments;
        let open = segments.last_key_value().filter(|(_, last)| {
            let length = (age_max / SEGMENTS_PER_LIMIT).max(SEGMENT_MS_MIN);
            segments.len() >= SEGMENTS_MAX
                || (record.at.ms_since(last.first_at) < length
                    && last.bytes < bytes_max / SEGMENTS_PER_LIMIT)
        });
        let number = match open {
            Some((number, _)) => *number,
            None => {
                let number = self.take_sequence();
                self.segments.insert(number, tube);
                number
            }
        };
        self.touch(Key::Segment(number));
        let bytes = size_of_record(&record);
        self.counts.archived_bytes = self.counts.archived_bytes.saturating_add(bytes);
        let archive = &mut self.managed_mut(tube)?.archive;
        archive.bytes = archive.bytes.saturating_add(bytes);
        let segment = archive.segments.entry(number).or_insert(Segment {
            first_at: record.at,
            lowest_job: u64::MAX,
            ..Segment::default()
        });
        let position = segment.records;
        segment.last_at = record.at;
        segment.lowest_job = segment.lowest_job.min(record.job.0);
        segment.highest_job = segment.highest_job.max(record.job.0);
        segment.records = position.saturating_add(1);
        segment.bytes = segment.bytes.saturating_add(bytes);
        segment.hash = segment.hash.wrapping_add(digest::record(&record));
        Some(FiledRecord {
            segment: number,
            position,
            record,
        })
    }

    /// Deletes the segments that exceed the limits of their queue, or all if it keeps no history.
    pub(in super::super) fn trim_archive(&mut self, tube: TubeId) {
        let limits = self.history_limits(tube);
        let expires = loop {
            let Some(archive) = self.managed(tube).map(|managed| &managed.archive) else {
                return;
            };
            let Some((&number, oldest)) = archive.segments.first_key_value() else {
                break None;
            };
            let expires = limits
                .filter(|(_, bytes_max)| archive.bytes <= *bytes_max)
                .map(|(age_max, _)| oldest.last_at.after_ms(age_max));
            match expires {
                Some(at) if at > self.meta.now => break expires,
                _ => self.drop_segment(tube, number),
            }
        };
        self.set_expiry(tube, expires);
    }

    /// Deletes the oldest segments of any queue while all together exceed what the disks have room for.
    pub(in super::super) fn trim_to_budget(&mut self) {
        let budget = self.meta.archive_bytes_max.unwrap_or(u64::MAX);
        for _ in 0..TRIMMED_AT_ONCE_MAX {
            match self.segments.first_key_value() {
                Some((&number, &tube)) if self.counts.archived_bytes > budget => {
                    self.drop_segment(tube, number);
                    self.trim_archive(tube);
                }
                _ => return,
            }
        }
    }

    fn drop_segment(&mut self, tube: TubeId, number: u64) {
        self.touch(Key::Segment(number));
        self.segments.remove(&number);
        let Some(archive) = self.managed_mut(tube).map(|managed| &mut managed.archive) else {
            return;
        };
        let segment = archive.segments.remove(&number).unwrap_or_default();
        archive.bytes = archive.bytes.saturating_sub(segment.bytes);
        self.counts.archived_bytes = self.counts.archived_bytes.saturating_sub(segment.bytes);
        self.note_gap(tube, segment.last_at);
    }

    pub(super) fn clear_archive(&mut self, tube: TubeId) {
        while let Some(managed) = self.managed(tube)
            && let Some((&number, _)) = managed.archive.segments.first_key_value()
        {
            self.drop_segment(tube, number);
        }
        self.set_expiry(tube, None);
    }

    /// Records up to this time may be missing.
    pub(super) fn note_gap(&mut self, tube: TubeId, until: Timestamp) {
        self.touch(Key::Counters(tube));
        if let Some(counters) = self.managed_mut(tube).map(|managed| &mut managed.counters) {
            counters.history_since = counters.history_since.max(until);
        }
    }

    fn set_expiry(&mut self, tube: TubeId, at: Option<Timestamp>) {
        let Some(managed) = self.managed_mut(tube) else {
            return;
        };
        let before = std::mem::replace(&mut managed.archive.expires, at);
        if before != at {
            if let Some(before) = before {
                self.due.segments.remove(&(before, tube));
            }
            self.due.segments.extend(at.map(|at| (at, tube)));
        }
    }

    fn queues_with_history(&self) -> Vec<TubeId> {
        let all = self.tubes.iter().map(|(tube, _)| tube);
        all.filter(|tube| self.keeps_history(*tube)).collect()
    }

    /// A new cluster lacks what the old one did last. The first ID counts too, because a backup can predate it.
    pub(in super::super) fn set_archive_cluster(&mut self, cluster: u64) {
        if !self.at_level_3() {
            return;
        }
        let before = std::mem::replace(&mut self.meta.archive_cluster, cluster);
        if before != cluster {
            for tube in self.queues_with_history() {
                self.note_gap(tube, self.meta.now);
            }
        }
    }

    /// See [`Setting::ArchiveCluster`](crate::Setting::ArchiveCluster).
    pub fn archive_cluster(&self) -> u64 {
        self.meta.archive_cluster
    }

    /// Makes all history a gap, because a backup has no records. Returns the rows that changed.
    pub fn discard_history(&mut self) -> Vec<Key> {
        for tube in self.queues_with_history() {
            self.clear_archive(tube);
            self.note_gap(tube, self.meta.now);
        }
        let changed = self.touched.iter().copied().collect();
        self.close_books(&mut Outcome::default());
        changed
    }

    pub(super) fn segment_row(&self, number: u64) -> Option<SegmentRow> {
        let tube = *self.segments.get(&number)?;
        let segment = *self.managed(tube)?.archive.segments.get(&number)?;
        Some(SegmentRow {
            tube,
            number,
            segment,
        })
    }

    /// Takes the rows in ascending order, once their queues are loaded.
    pub(super) fn load_segment(&mut self, row: &SegmentRow) -> Result<(), BadImage> {
        let (tube, number, segment) = (row.tube, row.number, row.segment);
        let invalid = || format!("history segment {number} does not belong to a queue");
        let (age_max, _) = self
            .history_limits(tube)
            .ok_or_else(|| BadImage(invalid()))?;
        ensure(number < self.meta.next_sequence, || {
            format!("history segment {number} has a number that was never assigned")
        })?;
        self.segments.insert(number, tube);
        self.counts.archived_bytes = self.counts.archived_bytes.saturating_add(segment.bytes);
        let archive = &mut self
            .managed_mut(tube)
            .ok_or_else(|| BadImage(invalid()))?
            .archive;
        archive.segments.insert(number, segment);
        archive.bytes = archive.bytes.saturating_add(segment.bytes);
        if archive.expires.is_none() {
            self.set_expiry(tube, Some(segment.last_at.after_ms(age_max)));
        }
        Ok(())
    }

    /// What a queue has kept; `None` if it keeps no history.
    pub fn archive(&self, name: &TubeName) -> Option<ArchiveView> {
        let tube = self
            .queue_named(name)
            .filter(|it| self.keeps_history(*it))?;
        let managed = self.managed(tube)?;
        Some(ArchiveView {
            complete_since: managed.counters.history_since,
            bytes: managed.archive.bytes,
            is_suspended: self.meta.archive_bytes_max == Some(0),
        })
    }

    /// The number of records in those segments of a queue that `policy` would have begun to delete at this time.
    pub fn history_beyond(&self, name: &TubeName, policy: &Policy, at: Timestamp) -> u64 {
        let bytes_max = policy
            .history_bytes
            .unwrap_or(limits::HISTORY_BYTES_DEFAULT);
        let mut bytes = 0_u64;
        let newest_first = self.segments_of(name).into_iter().rev();
        let beyond = newest_first.filter(|(_, segment)| {
            bytes = bytes.saturating_add(segment.bytes);
            bytes > bytes_max
                || policy
                    .history
                    .is_none_or(|age| segment.first_at.after(age) <= at)
        });
        beyond.fold(0, |sum, (_, segment)| sum.saturating_add(segment.records))
    }

    /// The segments of a queue by number, oldest first.
    pub fn segments_of(&self, name: &TubeName) -> Vec<(u64, Segment)> {
        let managed = self.queue_named(name).and_then(|tube| self.managed(tube));
        let segments = managed.into_iter().flat_map(|it| &it.archive.segments);
        segments.map(|(number, it)| (*number, *it)).collect()
    }

    /// The segments of all queues that can have records of a message.
    pub fn segments_covering(&self, job: JobId) -> Vec<(TubeName, u64)> {
        let queues = self.due.segments.iter();
        let queues = queues.filter_map(|(_, tube)| self.tubes.get(*tube));
        queues
            .filter_map(|tube| Some((&tube.name, &tube.managed.as_ref()?.archive.segments)))
            .flat_map(|(name, segments)| {
                let covering = segments.iter().filter(move |(_, it)| it.covers(job));
                covering.map(move |(number, _)| (name.clone(), *number))
            })
            .collect()
    }

    /// The size of the history of all queues, and the limit that the leader has set for it.
    pub fn archive_bytes(&self) -> (u64, Option<u64>) {
        (self.counts.archived_bytes, self.meta.archive_bytes_max)
    }
}

/// About what the store writes for a record. The sizes are constants of feature level 3.
fn size_of_record(record: &Record) -> u64 {
    let attempt = record.attempt.iter().flat_map(|attempt| {
        let worker = attempt.worker.iter();
        let texts = worker.flat_map(|it| [&it.address, &it.name, &it.token]);
        texts.chain([&attempt.error]).map(String::len)
    });
    let exit = record.exit.iter().flat_map(|exit| {
        let labels = exit.labels.iter();
        let labels = labels.flat_map(|(name, value)| [INDEX_BYTES, name.len(), value.len()]);
        let key = exit.key.iter().flat_map(|key| [INDEX_BYTES, key.len()]);
        let body = usize::try_from(exit.body_bytes).ok();
        labels
            .chain(key)
            .chain(body.filter(|_| exit.keeps_body))
            .chain([exit.error.len()])
    });
    let bytes = attempt
        .chain(exit)
        .fold(RECORD_BYTES, usize::saturating_add);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
