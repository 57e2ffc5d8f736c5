use std::ops::Range;

use bytes::Bytes;
use trellis_consensus::{Membership, Position};
use trellis_queue::Key;
use trellis_types::JobId;

use super::history::PendingRecord;

/// Everything that changed between two applied indexes, as it is at the second one. Written as one
/// batch or not at all (design 10.1).
pub(crate) struct WriteWindow {
    /// The state on disk is that of this entry once the window is written.
    pub(crate) applied: Position,
    pub(crate) membership: Membership,
    /// The machine's digest at `applied`.
    pub(crate) digest: u64,
    /// The rows as they are at `applied`, as parts of `text`; `None` is gone. In no order.
    pub(crate) rows: Vec<(Key, Option<Range<usize>>)>,
    /// The bytes of all rows.
    pub(crate) encoded_rows: Vec<u8>,
    /// Bodies of jobs that are new in this window, in the order of their ids. Readers look here
    /// until it is written.
    pub(crate) bodies: Vec<(JobId, Bytes)>,
    /// Bodies that nobody will read any more.
    pub(crate) deleted_bodies: Vec<JobId>,
    /// Jobs that are gone while their body may still be read: noted on disk, so that a restart
    /// can drop the body.
    pub(crate) new_orphans: Vec<JobId>,
    /// Those of them whose body is dropped now.
    pub(crate) deleted_orphans: Vec<JobId>,
    /// Message history, in the order of recording.
    pub(crate) records: Vec<PendingRecord>,
    /// About how many bytes all this is.
    pub(crate) bytes: usize,
}

impl WriteWindow {
    /// One that changes nothing yet.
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
            bytes: 0,
        }
    }

    /// The body of `job`, if it is new in this window.
    pub(crate) fn body(&self, job: JobId) -> Option<&Bytes> {
        let position = self.bodies.binary_search_by_key(&job, |(job, _)| *job);
        Some(&self.bodies[position.ok()?].1)
    }

    /// How many rows and bodies are put or deleted.
    pub(crate) fn operation_count(&self) -> usize {
        self.rows.len()
            + self.bodies.len()
            + self.deleted_bodies.len()
            + self.new_orphans.len()
            + self.deleted_orphans.len()
            + self.records.len()
    }
}
