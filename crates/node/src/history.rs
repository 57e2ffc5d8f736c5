//! Reads the records of the message history (ADR 0019). The scans may block on disk I/O.

use std::io;

use bytes::Bytes;
use trellis_consensus::HistorySource;
use trellis_queue::{
    Machine,
    managed::{ExitReason, HistoryRecord},
};
use trellis_rpc::codec::history::{decode, key};
use trellis_types::JobId;

use crate::DataPlane;

pub use trellis_rpc::codec::history::{IndexTerm, RecordId};

/// The end of a scan. Records sort by descending message ID and IDs start at 1, so this comes after
/// all of them.
const END: RecordId = RecordId::first_of(JobId(0));

/// A reader of the message history of this node's group.
pub struct MessageHistory {
    source: Box<dyn HistorySource>,
    before_record: Box<dyn Fn() -> io::Result<()> + Send>,
}

/// A history record with its location and body.
#[derive(Clone, Debug)]
pub struct StoredRecord {
    /// The number of the history segment that contains the record.
    pub segment: u64,
    /// The record's position in that segment.
    pub position: u64,
    /// The decoded record.
    pub record: HistoryRecord,
    /// Empty unless the record keeps a body.
    pub body: Bytes,
    /// The metadata that was stored after the body (design 16.8).
    pub trailer: Bytes,
    /// The start of a body that was too large to keep. It only identifies the job.
    pub prefix: Bytes,
}

impl StoredRecord {
    /// Returns the size of the body or of its prefix, which counts toward the limit of a scan.
    pub fn kept_bytes(&self) -> usize {
        self.body.len() + self.prefix.len()
    }

    /// Whether the message ceased to exist with this record.
    pub fn is_final(&self) -> bool {
        let exit = self.record.exit.as_ref();
        exit.is_some_and(|exit| !matches!(exit.reason, ExitReason::Moved(_)))
    }

    /// Returns a key that orders the records of a queue by time.
    pub fn sort_key(&self) -> (u64, u64) {
        (self.segment, self.position)
    }
}

impl DataPlane {
    /// Calls `read` on the state machine between two entries, and returns its result with a reader
    /// of the history up to that point. Returns `None` if this node is not running.
    pub async fn read_with_history<R: Send + 'static>(
        &self,
        read: impl FnOnce(&Machine) -> R + Send + 'static,
    ) -> Option<(R, MessageHistory)> {
        let bodies = self.0.bodies.clone();
        let read_both = move |machine: &Machine| {
            let history = MessageHistory {
                source: bodies.history(machine),
                before_record: Box::new(|| Ok(())),
            };
            (read(machine), history)
        };
        self.0.consensus()?.between_entries(read_both).await
    }
}

impl MessageHistory {
    /// Makes all scans call `hook` before each record. The hook may block, or end the scan with an
    /// error.
    #[must_use]
    pub fn before_each_record(self, hook: impl Fn() -> io::Result<()> + Send + 'static) -> Self {
        Self {
            before_record: Box::new(hook),
            ..self
        }
    }

    /// Visits the records of a segment, starting at `from` and in descending order of message ID,
    /// until `visit` returns false. With `index_term`, it visits only the exit records that are
    /// indexed under that term.
    pub fn scan(
        &self,
        segment: u64,
        index_term: Option<IndexTerm>,
        from: RecordId,
        visit: &mut dyn FnMut(StoredRecord) -> bool,
    ) -> io::Result<()> {
        self.scan_range(segment, index_term, (from, END), visit)
    }

    /// Like [`Self::scan`] with an index term, but visits only the IDs and reads no record.
    pub fn scan_index(
        &self,
        segment: u64,
        index_term: IndexTerm,
        from: RecordId,
        visit: &mut dyn FnMut(RecordId) -> bool,
    ) -> io::Result<()> {
        self.scan_rows(segment, Some(index_term), (from, END), |id, _| {
            Ok(visit(id))
        })
    }

    /// Visits the records of one message in a segment, newest first, until `visit` returns false.
    pub fn scan_message(
        &self,
        segment: u64,
        job: JobId,
        visit: &mut dyn FnMut(StoredRecord) -> bool,
    ) -> io::Result<()> {
        self.scan_range(
            segment,
            None,
            (RecordId::first_of(job), end_of_message(job)),
            visit,
        )
    }

    fn scan_range(
        &self,
        segment: u64,
        index_term: Option<IndexTerm>,
        ids: (RecordId, RecordId),
        visit: &mut dyn FnMut(StoredRecord) -> bool,
    ) -> io::Result<()> {
        self.scan_rows(segment, index_term, ids, |id, value| {
            let mut wants_more = true;
            if index_term.is_some() {
                // The key of an index row identifies the record, which needs a second lookup.
                self.scan_range(segment, None, (id, end_of_message(id.job)), &mut |stored| {
                    wants_more = visit(stored);
                    false
                })?;
            } else {
                let (record, mut body) = decode(id.job, value).map_err(io::Error::other)?;
                let prefix = match &record.exit {
                    Some(exit) if exit.prefix_bytes > 0 => std::mem::take(&mut body),
                    _ => Bytes::new(),
                };
                let trailer_bytes = record
                    .exit
                    .as_ref()
                    .map_or(0, |exit| exit.trailer_bytes as usize);
                let trailer = body.split_off(body.len().saturating_sub(trailer_bytes));
                wants_more = visit(StoredRecord {
                    segment,
                    position: id.position,
                    record,
                    body,
                    trailer,
                    prefix,
                });
            }
            Ok(wants_more)
        })
    }

    /// Visits the ID and the value of each record or index entry, until `visit` returns false.
    fn scan_rows(
        &self,
        segment: u64,
        index_term: Option<IndexTerm>,
        (from, to): (RecordId, RecordId),
        mut visit: impl FnMut(RecordId, &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut visit_row = |key: &[u8], value: &[u8]| {
            (self.before_record)()?;
            let id = RecordId::from_key(key).ok_or(io::ErrorKind::InvalidData)?;
            visit(id, value)
        };
        let mut result: io::Result<bool> = Ok(true);
        let keys = key(segment, index_term, from)..key(segment, index_term, to);
        if keys.is_empty() {
            return Ok(());
        }
        self.source.scan(keys, &mut |key, value| {
            result = visit_row(key, value);
            matches!(result, Ok(true))
        })?;
        result.map(drop)
    }
}

/// Returns an ID that sorts after all records of the message.
fn end_of_message(job: JobId) -> RecordId {
    RecordId::first_of(JobId(job.0.saturating_sub(1)))
}
