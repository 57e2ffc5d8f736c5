//! Reads log entries from the in-memory tail or, if they are older, from disk.
//!
//! A disk read holds no lock, so the log may be truncated or purged meanwhile. The reader detects
//! this with a counter and starts over.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use openraft::OptionalSend;
use openraft::storage::RaftLogReader;
use trellis_consensus::raft::TypeConfig;

use super::writer::LogContext;
use super::{Entry, Vote};
use crate::codec;

/// Reads the log for replication and `apply`.
#[derive(Clone)]
pub struct LogReader {
    pub(super) context: Arc<LogContext>,
}

/// The part of a requested range that is in memory, and the part that must be read from disk.
struct TailLookup {
    /// The indexes to read from disk. They precede `entries`.
    disk_range: Range<u64>,
    entries: Vec<Entry>,
    /// The view's count of truncations and purges at the time of the lookup.
    removal_count: u64,
}

impl LogReader {
    /// Returns the log's entries in `range`, up to about `bytes_max` bytes. The limit never
    /// excludes the first entry.
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        loop {
            let lookup = self.look_up_in_tail(&range, bytes_max);
            if lookup.disk_range.is_empty() {
                return Ok(lookup.entries);
            }
            let disk_range = lookup.disk_range.clone();
            let (mut entries, complete) = self.read_disk(disk_range.clone(), bytes_max).await?;
            if self.context.view.read().removal_count != lookup.removal_count {
                // The log was truncated or purged during the read, so the result may mix old and
                // new entries.
                continue;
            }
            let first_index = entries.first().map(codec::index);
            if first_index != Some(disk_range.start)
                || (complete && entries.len() as u64 != len(&disk_range))
            {
                return Err(self.stop_on_damage(format_args!(
                    "some of the entries {} to {} are missing",
                    disk_range.start,
                    disk_range.end - 1
                )));
            }
            if complete && bytes_max == usize::MAX {
                entries.extend(lookup.entries);
            }
            return Ok(entries);
        }
    }

    fn look_up_in_tail(&self, range: &Range<u64>, bytes_max: usize) -> TailLookup {
        let view = self.context.view.read();
        let start = range.start.max(view.first);
        let end = range.end.min(view.end());
        let tail_start = view.tail.first();
        let (disk_range, entries) = if start >= end {
            (0..0, Vec::new())
        } else if start >= tail_start {
            (0..0, view.tail.read(start, end, bytes_max))
        } else {
            let disk_range = start..end.min(tail_start);
            // A bounded read returns only the part from disk. The caller requests the rest with its
            // next read.
            let entries = match bytes_max {
                usize::MAX => view.tail.read(tail_start, end, bytes_max),
                _ => Vec::new(),
            };
            (disk_range, entries)
        };
        TailLookup {
            disk_range,
            entries,
            removal_count: view.removal_count,
        }
    }

    /// Reads `range` from disk. The flag is true if fewer than `bytes_max` bytes were read, in
    /// which case the result should cover the whole range.
    async fn read_disk(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<(Vec<Entry>, bool)> {
        let context = self.context.clone();
        context.metrics.disk_reads.inc();
        let read = move || -> io::Result<(Vec<Entry>, bool)> {
            let frames = context.engine.read(range.clone(), bytes_max)?;
            let bytes: usize = frames.iter().map(|(_, frame)| frame.len()).sum();
            let mut entries = Vec::with_capacity(frames.len());
            for (index, frame) in frames {
                let entry = codec::decode_entry(frame)?;
                if codec::index(&entry) != index {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!("unexpected entry at index {index}"),
                    ));
                }
                entries.push(entry);
            }
            Ok((entries, bytes < bytes_max))
        };
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(error)) => Err(self
                .context
                .failure
                .stop_on_error("cannot read the raft log", &error)),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Stops the store and quarantines the node. A log with missing entries must be neither
    /// replicated nor applied.
    fn stop_on_damage(&self, detail: impl std::fmt::Display) -> io::Error {
        self.context
            .failure
            .stop_on_damage(format_args!("the raft log is damaged: {detail}"))
    }

    fn clamp(&self, range: &impl RangeBounds<u64>) -> Range<u64> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let view = self.context.view.read();
        start.max(view.first)..end.min(view.end())
    }
}

fn len(range: &Range<u64>) -> u64 {
    range.end.saturating_sub(range.start)
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let range = self.clamp(&range);
        self.read(range, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, self.context.options.read_bytes).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.context.view.read().vote)
    }
}
