//! The sparse in-memory index that locates frames in the segment files, and the current named
//! values.
//!
//! The index has a *mark* only about every 64 KiB of log, at each new segment and after each
//! truncation. A read starts at the preceding mark and skips forward. The index is not stored:
//! recovery rebuilds it by replaying the records.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::reader::RecordOffset;
use super::record::LogRecord;
use super::segment::Segment;
use crate::codec;

/// The distance at which a new mark is added. It bounds how much a read has to skip before its
/// first frame.
const MARK_INTERVAL_SECTORS: u32 = 128;

/// The indexes `first..end` of the frames that the log contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FrameRange {
    first: u64,
    /// The index of the next frame. It equals `first` if the log is empty.
    end: u64,
}

/// The effect of a record on the range of frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeChange {
    Unchanged,
    /// One frame was added at the end.
    Appended,
    /// Frames were removed from the start.
    Purged,
    /// Frames were removed from the end.
    Truncated,
    /// All frames were removed.
    Emptied,
}

impl FrameRange {
    fn is_empty(self) -> bool {
        self.first >= self.end
    }

    /// Updates the range for `record`. Fails if the record would leave a gap or overwrite a frame.
    fn apply(&mut self, record: &LogRecord<'_>) -> io::Result<RangeChange> {
        let Self { first, end } = *self;
        match *record {
            LogRecord::SetValue { .. } => Ok(RangeChange::Unchanged),
            LogRecord::Put { index, .. } => {
                if self.is_empty() {
                    self.first = index;
                } else if index != end {
                    return Err(io::Error::other(format!(
                        "cannot write frame {index} after {}",
                        end - 1
                    )));
                }
                self.end = index + 1;
                Ok(RangeChange::Appended)
            }
            LogRecord::Remove {
                start,
                end: removed_end,
            } => {
                if self.is_empty() || start >= removed_end || removed_end <= first || start >= end {
                    Ok(RangeChange::Unchanged)
                } else if start <= first && removed_end >= end {
                    *self = Self::default();
                    Ok(RangeChange::Emptied)
                } else if start <= first {
                    self.first = removed_end;
                    Ok(RangeChange::Purged)
                } else if removed_end >= end {
                    self.end = start;
                    Ok(RangeChange::Truncated)
                } else {
                    Err(io::Error::other(format!(
                        "cannot remove {start} to {removed_end} from the middle of {first} to {end}"
                    )))
                }
            }
        }
    }
}

/// The location of the frame `index`, which starts a *run* that ends at the next mark. The frames
/// of a run are stored in order in one segment, with no truncated frames between them.
struct IndexMark {
    index: u64,
    offset: RecordOffset,
    segment: Arc<Segment>,
}

/// The frames from one mark to the next.
pub(super) struct FrameRun {
    pub(super) segment: Arc<Segment>,
    /// The location of the run's first frame, whose index is `index`.
    pub(super) offset: RecordOffset,
    pub(super) index: u64,
    /// The index after the run's last frame.
    pub(super) end: u64,
}

/// All that the engine keeps in memory about the log's content.
#[derive(Default)]
pub(super) struct FrameIndex {
    frames: FrameRange,
    /// Sorted by frame index, which is also the order in which the frames were written.
    marks: VecDeque<IndexMark>,
    /// Set by a truncation. The next frame must start a new run, because the truncated frames are
    /// still in the file before it.
    needs_mark: bool,
    named_values: BTreeMap<String, Bytes>,
}

impl FrameIndex {
    /// Checks, before they are written, that `records` can be encoded and would neither leave a gap
    /// nor overwrite a frame.
    pub(super) fn check(&self, records: &[LogRecord<'_>]) -> io::Result<()> {
        let mut frames = self.frames;
        for record in records {
            if !record.lengths_fit() {
                return Err(io::Error::other("a record exceeds 4 GiB"));
            }
            frames.apply(record)?;
        }
        Ok(())
    }

    /// Updates the index for a record that is stored at `offset` in `segment`.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the record would leave a gap or overwrite a frame.
    pub(super) fn apply(
        &mut self,
        record: &LogRecord<'_>,
        segment: &Arc<Segment>,
        offset: RecordOffset,
    ) -> io::Result<()> {
        if let LogRecord::SetValue { name, value } = *record {
            let value = Bytes::copy_from_slice(value);
            match self.named_values.get_mut(name) {
                Some(current) => *current = value,
                None => drop(self.named_values.insert(name.to_owned(), value)),
            }
        }
        match self.frames.apply(record).map_err(codec::invalid_data)? {
            RangeChange::Unchanged => {}
            RangeChange::Appended => {
                let continues_run = self.marks.back().is_some_and(|mark| {
                    Arc::ptr_eq(&mark.segment, segment)
                        && offset.sector - mark.offset.sector < MARK_INTERVAL_SECTORS
                });
                if !continues_run || self.needs_mark {
                    self.needs_mark = false;
                    self.marks.push_back(IndexMark {
                        index: self.frames.end - 1,
                        offset,
                        segment: segment.clone(),
                    });
                }
            }
            RangeChange::Purged => {
                while self
                    .marks
                    .get(1)
                    .is_some_and(|other_mark| other_mark.index <= self.frames.first)
                {
                    self.marks.pop_front();
                }
            }
            RangeChange::Truncated => {
                while self
                    .marks
                    .back()
                    .is_some_and(|other_mark| other_mark.index >= self.frames.end)
                {
                    self.marks.pop_back();
                }
                self.needs_mark = true;
            }
            RangeChange::Emptied => self.marks.clear(),
        }
        Ok(())
    }

    /// Returns the index of the first stored frame in `range`, and the run that contains it.
    pub(super) fn find(&self, range: &Range<u64>) -> Option<(u64, FrameRun)> {
        let start = range.start.max(self.frames.first);
        if start >= range.end.min(self.frames.end) {
            return None;
        }
        let next = self.marks.partition_point(|mark| mark.index <= start);
        let mark = self.marks.get(next.checked_sub(1)?)?;
        let end = self
            .marks
            .get(next)
            .map_or(self.frames.end, |next_mark| next_mark.index);
        let run = FrameRun {
            segment: mark.segment.clone(),
            offset: mark.offset,
            index: mark.index,
            end,
        };
        Some((start, run))
    }

    /// Returns the number of the oldest write that reads may still need, which is that of the first
    /// mark. Returns `None` if the log has no frames.
    pub(super) fn oldest_write(&self) -> Option<u64> {
        self.marks.front().map(|mark| mark.offset.write_number)
    }

    pub(super) fn named_values(&self) -> &BTreeMap<String, Bytes> {
        &self.named_values
    }

    #[cfg(test)]
    pub(super) fn mark_count_and_size(&self) -> (usize, usize) {
        (self.marks.len(), size_of::<IndexMark>())
    }
}
