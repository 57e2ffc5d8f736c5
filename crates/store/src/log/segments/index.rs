use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::reader::RecordOffset;
use super::record::LogRecord;
use super::segment::Segment;
use crate::codec;

/// A mark each so many sectors: a read that begins between two of them passes over that much.
const MARK_INTERVAL_SECTORS: u32 = 128;

/// Which frames there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FrameRange {
    first: u64,
    /// Where the next one goes; `first` if there is none.
    end: u64,
}

/// What a line does to the frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeChange {
    Unchanged,
    /// One more at the end.
    Appended,
    /// Those before the new first are gone.
    Purged,
    /// Those from the new end on are gone.
    Truncated,
    /// All are gone.
    Emptied,
}

impl FrameRange {
    fn is_empty(self) -> bool {
        self.first >= self.end
    }

    /// # Errors
    ///
    /// It would leave a hole, or replace a frame.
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

/// Where a run of frames begins; the next mark is where it ends. Within a run the frames lie one
/// behind the other in one segment, with nothing of theirs removed from between.
struct IndexMark {
    index: u64,
    offset: RecordOffset,
    segment: Arc<Segment>,
}

/// A run of frames, or a part of one.
pub(super) struct FrameRun {
    pub(super) segment: Arc<Segment>,
    /// Where frame `index` begins.
    pub(super) offset: RecordOffset,
    pub(super) index: u64,
    /// The index behind the run.
    pub(super) end: u64,
}

/// What is where: all that must be in memory of the log on disk.
#[derive(Default)]
pub(super) struct FrameIndex {
    frames: FrameRange,
    /// By index and by place alike.
    marks: VecDeque<IndexMark>,
    /// The next frame begins a run in any case.
    needs_mark: bool,
    named_values: BTreeMap<String, Bytes>,
}

impl FrameIndex {
    /// Whether `lines` can be carried out, before they are written.
    ///
    /// # Errors
    ///
    /// What would go wrong.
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

    /// Carries out a line that lies at `place` of `segment`.
    ///
    /// # Errors
    ///
    /// `InvalidData` if it can't follow the lines before it.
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

    /// The run with the first frame of `range` that there is, and which frame that is.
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

    /// The group with the oldest frame, if there is any.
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
