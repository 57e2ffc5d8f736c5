//! The unit in which changes are written to RocksDB.

use std::ops::Range;

use bytes::Bytes;
use trellis_consensus::{Membership, Position};
use trellis_queue::Key;
use trellis_queue::managed::{FailedJobMove, ResolvedJobRemoval, SegmentRecord};
use trellis_types::JobId;

/// All changes between two applied indexes, with the rows as they are at the later one. Apart from
/// its history records, a window is written as one atomic batch (design 10.1).
pub(crate) struct WriteWindow {
    /// The position of the stored state once this window is written.
    pub(crate) applied: Position,
    pub(crate) membership: Membership,
    /// The state machine's digest at `applied`.
    pub(crate) digest: u64,
    /// The changed keys, unsorted, each with the range of its row in `encoded_rows`. `None` deletes
    /// the row.
    pub(crate) rows: Vec<(Key, Option<Range<usize>>)>,
    pub(crate) encoded_rows: Vec<u8>,
    /// The non-empty bodies of the jobs that were created in this window, sorted by ID. Readers
    /// find them here until the window is written.
    pub(crate) bodies: Vec<(JobId, Bytes)>,
    /// The jobs whose bodies this window deletes.
    pub(crate) deleted_bodies: Vec<JobId>,
    /// The deleted jobs whose bodies may still be read. Each gets an orphan marker, so that a
    /// restart can delete the body.
    pub(crate) new_orphans: Vec<JobId>,
    /// The orphans of earlier windows whose markers this window deletes. They are also in
    /// `deleted_bodies`.
    pub(crate) deleted_orphans: Vec<JobId>,
    /// The history records, in the order in which they were emitted.
    pub(crate) records: Vec<PendingRecord>,
    /// The failed jobs to copy out of history segments that this window deletes.
    pub(crate) moves: Vec<FailedJobMove>,
    /// The history segments whose resolved jobs this window deletes.
    pub(crate) removals: Vec<ResolvedJobRemoval>,
    /// Whether the cluster's feature level allows writing a history record first and adding the
    /// job's body later.
    pub(crate) may_defer_copies: bool,
    /// The approximate size of the window.
    pub(crate) bytes: usize,
}

impl WriteWindow {
    pub(crate) fn changes_history(&self) -> bool {
        !self.records.is_empty() || !self.moves.is_empty() || !self.removals.is_empty()
    }

    pub(crate) fn empty(applied: Position, membership: Membership) -> Self {
        Self {
            applied,
            membership,
            digest: 0,
            rows: Vec::new(),
            encoded_rows: Vec::new(),
            bodies: Vec::new(),
            deleted_bodies: Vec::new(),
            new_orphans: Vec::new(),
            deleted_orphans: Vec::new(),
            records: Vec::new(),
            moves: Vec::new(),
            removals: Vec::new(),
            may_defer_copies: false,
            bytes: 0,
        }
    }

    /// Adds a history record whose body is in memory.
    pub(crate) fn add_record(&mut self, stored: SegmentRecord, body: Bytes) {
        self.records.push(PendingRecord {
            segment_record: Box::new(stored),
            body: Some(body),
        });
    }

    /// Returns the body of `job`, if the job was created in this window.
    pub(crate) fn body(&self, job: JobId) -> Option<&Bytes> {
        let position = self.bodies.binary_search_by_key(&job, |(job, _)| *job);
        Some(&self.bodies[position.ok()?].1)
    }

    /// Returns the number of rows, bodies, markers and history records that the window puts or
    /// deletes.
    pub(crate) fn operation_count(&self) -> usize {
        self.rows.len()
            + self.bodies.len()
            + self.deleted_bodies.len()
            + self.new_orphans.len()
            + self.deleted_orphans.len()
            + self.records.len()
    }
}

/// A history record that has not been written yet.
pub(crate) struct PendingRecord {
    pub(super) segment_record: Box<SegmentRecord>,
    /// The body to store with the record, if it was in memory. Otherwise the writer reads it from
    /// RocksDB, where it remains at least until this record's window is written.
    pub(super) body: Option<Bytes>,
}

impl PendingRecord {
    /// Returns the length of the body that is stored with the record, or 0 if there is none.
    pub(super) fn body_bytes(&self) -> usize {
        let exit = self.segment_record.record.exit.as_ref();
        exit.map_or(0, |exit| exit.copied_bytes() as usize)
    }

    /// Whether the body must be read from RocksDB.
    pub(super) fn needs_read(&self) -> bool {
        self.body.is_none() && self.body_bytes() > 0
    }

    /// Returns an estimate of the record's size, without a body that must still be read.
    pub(super) fn bytes(&self) -> usize {
        self.body.as_ref().map_or(0, Bytes::len) + 128
    }
}
