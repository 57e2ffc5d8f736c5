//! Reads the records of message history (docs/adr/0019). All methods may block.

use std::io;

use bytes::Bytes;
use trellis_consensus::HistorySource;
use trellis_queue::{
    Machine,
    managed::{ExitReason, HistoryRecord},
};
pub use trellis_rpc::codec::history::{IndexTerm, RecordId};
use trellis_rpc::codec::history::{decode, key};
use trellis_types::JobId;

use crate::DataPlane;

/// Message IDs start at 1, so this sorts after all records.
const END: RecordId = RecordId::first_of(JobId(0));

/// The history of this node's group.
pub struct MessageHistory(Box<dyn HistorySource>);

/// A record as it was read.
#[derive(Clone, Debug)]
pub struct StoredRecord {
    /// The number of its segment.
    pub segment: u64,
    /// Its position in that segment.
    pub position: u64,
    /// The record.
    pub record: HistoryRecord,
    /// Empty unless the record keeps a body.
    pub body: Bytes,
    /// The metadata that was stored behind the body.
    pub trailer: Bytes,
}

impl StoredRecord {
    /// Whether the message ceased to exist with this record.
    pub fn is_final(&self) -> bool {
        let exit = self.record.exit.as_ref();
        exit.is_some_and(|exit| !matches!(exit.reason, ExitReason::Moved(_)))
    }

    /// Orders the records of a queue by time.
    pub fn sort_key(&self) -> (u64, u64) {
        (self.segment, self.position)
    }
}

impl DataPlane {
    /// Reads the state between two entries, and returns a reader of all records up to that point. Returns `None` if
    /// this node is not running.
    pub async fn read_with_history<R: Send + 'static>(
        &self,
        read: impl FnOnce(&Machine) -> R + Send + 'static,
    ) -> Option<(R, MessageHistory)> {
        let bodies = self.0.bodies.clone();
        let read_both =
            move |machine: &Machine| (read(machine), MessageHistory(bodies.history(machine)));
        self.0.consensus()?.between_entries(read_both).await
    }
}

impl MessageHistory {
    /// Visits the records of a segment from `from` on, highest message ID first, until `visit` returns false. With a
    /// term, it visits only the exits that are indexed under it.
    ///
    /// # Errors
    ///
    /// The records cannot be read.
    pub fn scan(
        &self,
        segment: u64,
        index_term: Option<IndexTerm>,
        from: RecordId,
        visit: &mut dyn FnMut(StoredRecord) -> bool,
    ) -> io::Result<()> {
        self.scan_range(segment, index_term, (from, END), visit)
    }

    /// Visits the records of one message in a segment, newest first, until `visit` returns false.
    ///
    /// # Errors
    ///
    /// The records cannot be read.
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
        (from, to): (RecordId, RecordId),
        visit: &mut dyn FnMut(StoredRecord) -> bool,
    ) -> io::Result<()> {
        let mut visit_row = |key: &[u8], value: &[u8]| {
            let id = RecordId::from_key(key).ok_or(io::ErrorKind::InvalidData)?;
            let mut wants_more = true;
            if index_term.is_some() {
                self.scan_range(segment, None, (id, end_of_message(id.job)), &mut |stored| {
                    wants_more = visit(stored);
                    false
                })?;
            } else {
                let (record, mut body) = decode(id.job, value).map_err(io::Error::other)?;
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
                });
            }
            Ok(wants_more)
        };
        let mut result: io::Result<bool> = Ok(true);
        let keys = key(segment, index_term, from)..key(segment, index_term, to);
        if keys.is_empty() {
            return Ok(());
        }
        self.0.scan(keys, &mut |key, value| {
            result = visit_row(key, value);
            matches!(result, Ok(true))
        })?;
        result.map(drop)
    }
}

/// Sorts after all records of a message.
fn end_of_message(job: JobId) -> RecordId {
    RecordId::first_of(JobId(job.0.saturating_sub(1)))
}
