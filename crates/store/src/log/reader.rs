use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use futures::Stream;
use openraft::OptionalSend;
use openraft::storage::RaftLogReader;
use trellis_consensus::raft::TypeConfig;

use super::writer::LogContext;
use super::{Entry, Vote};
use crate::codec;

/// Reads the log for replication and apply: from memory, and for those who lag from disk.
#[derive(Clone)]
pub struct LogReader {
    pub(super) context: Arc<LogContext>,
}

/// What memory can say about a range, and what is left for the disk.
struct TailLookup {
    /// Lies before `entries`.
    disk_range: Range<u64>,
    entries: Vec<Entry>,
    /// [`View::cuts`](super::view::View) at that moment.
    removal_count: u64,
}

impl LogReader {
    /// The entries of `range` that the log contains; at most `bytes_max` bytes, but one at least.
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        loop {
            let lookup = self.look_up_in_tail(&range, bytes_max);
            if lookup.disk_range.is_empty() {
                return Ok(lookup.entries);
            }
            let disk_range = lookup.disk_range.clone();
            let (mut entries, complete) = self.read_disk(disk_range.clone(), bytes_max).await?;
            if self.context.view.read().removal_count != lookup.removal_count {
                // Truncated or purged meanwhile; what came from disk may be of two times.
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
            // What lies in memory behind it is wanted only if nothing bounds the answer.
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

    /// What is on disk of `range`, and whether the bytes sufficed for all of it.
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

    /// A log that can't be read back is as bad as one that can't be written: it must neither be
    /// replicated with a hole nor be applied.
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
        // If `start` was purged meanwhile this begins behind it, and openraft sends it all the same.
        // Who gets it refuses the gap (`consensus`, `front.rs`), which ends the stream; the next one
        // begins with a snapshot. Of nothing openraft would make a heartbeat, again and again.
        self.read(start..end, self.context.options.read_bytes).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.context.view.read().vote)
    }

    /// Apply reads here: chunk by chunk, so that a long backlog is never in memory at once.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let reader = self.clone();
        let range = self.clamp(&range);
        let initial = (reader, range, VecDeque::<Entry>::new());
        futures::stream::try_unfold(initial, |(reader, range, mut buffered)| async move {
            if buffered.is_empty() && !range.is_empty() {
                let chunk = reader
                    .read(range.clone(), reader.context.options.read_bytes)
                    .await?;
                if chunk.is_empty() {
                    return Err(io::Error::other(format!(
                        "entry {} was removed while it was read",
                        range.start
                    )));
                }
                buffered = chunk.into();
            }
            Ok(buffered.pop_front().map(|entry| {
                let rest = codec::index(&entry) + 1..range.end;
                (entry, (reader, rest, buffered))
            }))
        })
    }
}
