//! Opens the segment files, appends atomic writes to them, and reads frames through the in-memory
//! index.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::super::engine::{LogEngine, LogOp};
use super::active::ActiveFile;
use super::atomic_write::{self, AtomicWriteEncoder, WRITE_HEADER_BYTES};
use super::index::{FrameIndex, FrameRun};
use super::pool::SegmentPool;
use super::reader::{OwnedRecord, RecordOffset, SegmentReader};
use super::record::LogRecord;
use super::recovery::{self, LogLayout};
use super::sector::{self, PAYLOAD_BYTES, SECTOR_BYTES};
use super::segment::{self, AlignedBuffer, Segment, SegmentFiles};
use crate::codec;
use crate::data_dir::sync_dir;
use crate::free_space::free_space;
use crate::options::LogOptions;

/// The [`LogEngine`] that stores the log in segment files.
pub(crate) struct SegmentLog {
    sync: bool,
    /// The number of sectors in a regular segment.
    segment_sectors: u32,
    index: RwLock<FrameIndex>,
    appender: Mutex<Appender>,
    pool: SegmentPool,
    active: ActiveFile,
}

/// The position of the next write. Its mutex serializes all writes.
struct Appender {
    /// The live segments, oldest first, each with the number of its first write. The last one is
    /// the active segment.
    live_segments: VecDeque<(Arc<Segment>, u64)>,
    /// The handle for writing to the active segment.
    file: Option<File>,
    /// The first unused sector of the active segment.
    next_sector: u32,
    /// The number of the next write.
    next_write: u64,
    attempt: u32,
    encoder: AtomicWriteEncoder,
    /// Set after a failed write. The content of the disk is then unknown, so all further writes are
    /// rejected.
    has_failed: bool,
    /// The number of completed syncs of appends, for tests.
    syncs: u64,
}

impl SegmentLog {
    /// Opens or creates the log in `dir`, reading every sector. A torn last write is discarded.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the log is damaged, in which case no file was changed.
    pub(crate) fn open(dir: &Path, options: &LogOptions) -> io::Result<Self> {
        if !dir.exists() {
            fs::create_dir_all(dir)?;
        }
        // Sync the parent even if `dir` existed, because a killed process may have created it
        // without syncing.
        if options.sync {
            dir.parent().map_or(Ok(()), sync_dir)?;
        }
        let SegmentFiles {
            segments,
            temp_files,
        } = Segment::list(dir)?;
        let next_file_number = segments.last().map_or(1, |(number, _)| number + 1);
        let layout = find_log(dir, segments, options)?;
        let index = build_index(&layout)?;
        for path in temp_files {
            fs::remove_file(path)?;
        }
        // A killed process may have renamed a new segment without syncing the directory.
        if options.sync {
            sync_dir(dir)?;
        }
        let LogLayout {
            live,
            spares,
            last_write,
            has_torn_write,
            ..
        } = layout;
        if has_torn_write {
            tracing::warn!(
                group = last_write + 1,
                "discarding an incomplete last write left by a crash; it was never acknowledged"
            );
        }
        let file = match live.last() {
            Some((segment, writes)) => Some(rewrite_last_write(
                segment,
                writes.last_start_sector,
                writes.end_sector,
                options.sync,
            )?),
            None => None,
        };
        let active = ActiveFile::open(dir, options.sync)?;
        if let Some((segment, writes)) = live.last() {
            active.record(writes.first, segment.sectors)?;
        }
        let segment_sectors = u32::try_from(options.segment_bytes / SECTOR_BYTES)
            .unwrap_or(u32::MAX)
            .max(1);
        let spares_max = (options.spare_bytes / options.segment_bytes.max(SECTOR_BYTES)).max(1);
        let free_bytes = {
            let dir = dir.to_owned();
            Box::new(move || free_space(&dir).map(|space| space.free))
        };
        Ok(Self {
            sync: options.sync,
            segment_sectors,
            active,
            index: RwLock::new(index),
            appender: Mutex::new(Appender {
                next_sector: live.last().map_or(0, |(_, writes)| writes.end_sector),
                live_segments: live
                    .into_iter()
                    .map(|(live_segment, writes)| (live_segment, writes.first))
                    .collect(),
                file,
                next_write: last_write + 1,
                attempt: rand::random(),
                encoder: AtomicWriteEncoder::default(),
                has_failed: false,
                syncs: 0,
            }),
            pool: SegmentPool::new(
                dir.to_owned(),
                (segment_sectors, spares_max, options.sync),
                spares,
                next_file_number,
                free_bytes,
            )?,
        })
    }

    /// Performs one atomic write, and makes its records visible to readers after it is synced.
    fn write_and_index(
        &self,
        appender: &mut Appender,
        records: &[LogRecord<'_>],
    ) -> io::Result<()> {
        let (segment, first_sector, mut payload_offset) = self.write_to_disk(appender, records)?;
        let mut index = self.index.write();
        for record in records {
            let (sector, byte) = (
                payload_offset / PAYLOAD_BYTES,
                payload_offset % PAYLOAD_BYTES,
            );
            let offset = RecordOffset {
                write_number: appender.next_write,
                sector: first_sector + sector as u32,
                byte: byte as u16,
            };
            index.apply(record, &segment, offset)?;
            payload_offset += record.encoded_len();
        }
        drop(index);
        appender.next_write += 1;
        Ok(())
    }

    /// Writes and syncs `records` as the next atomic write. Returns the segment, the write's first
    /// sector, and the offset of the first of `records` in the write's payload.
    fn write_to_disk(
        &self,
        appender: &mut Appender,
        records: &[LogRecord<'_>],
    ) -> io::Result<(Arc<Segment>, u32, usize)> {
        let (bytes, sectors) = encoded_size(records)?;
        let id = (appender.next_write, appender.attempt);
        // The index does not include `records` yet, so the segments that a purge empties are freed
        // by the following write.
        let first_write = self.index.read().oldest_write();
        let oldest_live = |appender: &Appender, fallback: u64| match first_write {
            Some(write_number) => appender.first_write_of_segment(write_number),
            None => fallback,
        };
        if let Some((segment, first_write)) = appender.live_segments.back().cloned()
            && segment.sectors - appender.next_sector >= sectors
        {
            let (first_sector, oldest_live) =
                (appender.next_sector, oldest_live(appender, first_write));
            let encoded = appender.encoder.encode(id, oldest_live, records, sectors);
            let file = appender
                .file
                .as_ref()
                .ok_or_else(|| io::Error::other("no segment is open"))?;
            appender.syncs += write_sectors(file, first_sector, encoded, self.sync)?;
            appender.next_sector += sectors;
            self.free_segments(appender, oldest_live);
            return Ok((segment, first_sector, WRITE_HEADER_BYTES));
        }

        // The first write of a segment repeats all named values, so that older segments need not be
        // kept for them.
        let values = self.index.read().named_values().clone();
        let values = values
            .iter()
            .map(|(name, value)| LogRecord::SetValue { name, value });
        let all_records: Vec<LogRecord<'_>> = values.chain(records.iter().copied()).collect();
        let (all_bytes, sectors) = encoded_size(&all_records)?;
        let oldest_live = oldest_live(appender, appender.next_write);
        let encoded = appender
            .encoder
            .encode(id, oldest_live, &all_records, sectors);
        let segment = if sectors > self.segment_sectors {
            self.pool.create_oversized(encoded)?
        } else {
            let segment = self.pool.take()?;
            let file = segment.open_for_writing()?;
            appender.syncs += write_sectors(&file, 0, encoded, self.sync)?;
            appender.file = Some(file);
            segment
        };
        self.active.record(appender.next_write, segment.sectors)?;
        appender
            .live_segments
            .push_back((segment.clone(), appender.next_write));
        appender.next_sector = sectors;
        self.free_segments(appender, oldest_live);
        Ok((segment, 0, WRITE_HEADER_BYTES + all_bytes - bytes))
    }

    /// Moves the segments that precede write `oldest_live` to the pool. The caller has synced a
    /// write that declares them obsolete.
    fn free_segments(&self, appender: &mut Appender, oldest_live: u64) {
        let obsolete = appender
            .live_segments
            .partition_point(|(_, first_write)| *first_write < oldest_live);
        if obsolete > 0 {
            self.pool.recycle(
                appender
                    .live_segments
                    .drain(..obsolete)
                    .map(|(segment, _)| segment),
            );
        }
    }

    /// Reads the frames of `run` with indexes in `start..end`. It stops once their size has reached
    /// `bytes_max`, but reads at least one.
    fn read_run(
        run: &FrameRun,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<(u64, Bytes)>> {
        let mut reader = SegmentReader::at_record(&run.segment, run.offset)?;
        let mut next_index = run.index;
        let (mut frames, mut bytes) = (Vec::new(), 0_usize);
        while next_index < end && (frames.is_empty() || bytes < bytes_max) {
            match reader.next_record()? {
                None => drop(reader.next_write()?),
                Some((_, OwnedRecord::Put { index, frame })) if index == next_index => {
                    if index >= start {
                        bytes = bytes.saturating_add(frame.len());
                        frames.push((index, frame));
                    }
                    next_index += 1;
                }
                Some((_, OwnedRecord::Put { index, .. })) => {
                    return Err(codec::invalid_data(format!(
                        "found frame {index} in {} where frame {next_index} was expected",
                        run.segment.name()
                    )));
                }
                Some(_) => {}
            }
        }
        Ok(frames)
    }

    /// Returns the number of completed syncs of appends.
    #[cfg(test)]
    pub(super) fn syncs(&self) -> u64 {
        self.appender.lock().syncs
    }

    #[cfg(test)]
    pub(super) fn index(&self) -> &RwLock<FrameIndex> {
        &self.index
    }

    #[cfg(test)]
    pub(super) fn pool(&self) -> &SegmentPool {
        &self.pool
    }
}

impl Appender {
    /// Returns the number of the first write in the segment that contains write `write_number`.
    fn first_write_of_segment(&self, write_number: u64) -> u64 {
        let next = self
            .live_segments
            .partition_point(|(_, first_write)| *first_write <= write_number);
        let slot = next
            .checked_sub(1)
            .and_then(|slot| self.live_segments.get(slot));
        slot.map_or(write_number, |(_, first_write)| *first_write)
    }
}

impl LogEngine for SegmentLog {
    fn write(&self, ops: &[LogOp<'_>]) -> io::Result<()> {
        let records: Vec<LogRecord<'_>> = ops.iter().map(LogRecord::from).collect();
        let mut appender = self.appender.lock();
        if appender.has_failed {
            return Err(io::Error::other("an earlier write failed"));
        }
        self.index.read().check(&records)?;
        let result = self.write_and_index(&mut appender, &records);
        appender.has_failed = result.is_err();
        result
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        read_frames(&self.index, range, bytes_max)
    }

    fn named_value(&self, name: &str) -> io::Result<Option<Bytes>> {
        Ok(self.index.read().named_values().get(name).cloned())
    }

    fn reclaim(&self) -> io::Result<()> {
        // An empty write records the oldest live write, which frees the segments that the latest
        // purge emptied.
        self.write(&[])?;
        self.pool.reclaim()
    }

    fn check_health(&self) -> io::Result<()> {
        self.pool.check_health()
    }

    fn check_files(&self) -> io::Result<()> {
        // The references keep the pool from deleting the files.
        let live = self.appender.lock().live_segments.clone();
        for (segment, _) in live {
            if !segment.path.try_exists()? {
                return Err(codec::invalid_data(format!(
                    "{} is missing",
                    segment.name()
                )));
            }
        }
        Ok(())
    }
}

/// Verifies every sector of `segments`, and finds the log in them.
pub(super) fn find_log(
    dir: &Path,
    segments: Vec<(u64, Segment)>,
    options: &LogOptions,
) -> io::Result<LogLayout> {
    let scans: Vec<_> = segments
        .into_iter()
        .map(|(_, segment)| recovery::scan_segment(segment))
        .collect::<io::Result<_>>()?;
    for segment in &scans {
        segment.check_length(options.segment_bytes)?;
    }
    let layout = recovery::reconstruct_log(scans)?;
    ActiveFile::verify(dir, &layout)?;
    Ok(layout)
}

/// Implements [`LogEngine::read`].
pub(super) fn read_frames(
    frame_index: &RwLock<FrameIndex>,
    range: Range<u64>,
    bytes_max: usize,
) -> io::Result<Vec<(u64, Bytes)>> {
    let (mut frames, mut bytes) = (Vec::new(), 0_usize);
    let mut range = range;
    while frames.is_empty() || bytes < bytes_max {
        // `run` holds a reference to its segment, which keeps the pool from reusing the file
        // during the read.
        let Some((start, run)) = frame_index.read().find(&range) else {
            break;
        };
        if !frames.is_empty() && start != range.start {
            break;
        }
        let end = run.end.min(range.end);
        let more = SegmentLog::read_run(&run, start, end, bytes_max.saturating_sub(bytes))?;
        bytes += more.iter().map(|(_, frame)| frame.len()).sum::<usize>();
        range.start = more.last().map_or(end, |(index, _)| index + 1);
        frames.extend(more);
    }
    Ok(frames)
}

/// Returns the payload size in bytes and the number of sectors of a write with `records`.
fn encoded_size(records: &[LogRecord<'_>]) -> io::Result<(usize, u32)> {
    let bytes = atomic_write::payload_bytes(records);
    let sectors = u32::try_from(sector::sectors_for(bytes)).map_err(io::Error::other)?;
    Ok((bytes, sectors))
}

/// Writes `content` at `first_sector`, and syncs it if `sync` is set. Returns the number of syncs,
/// 0 or 1.
fn write_sectors(file: &File, first_sector: u32, content: &[u8], sync: bool) -> io::Result<u64> {
    segment::write_at(file, content, u64::from(first_sector) * SECTOR_BYTES as u64)?;
    if !sync {
        return Ok(0);
    }
    file.sync_data()?;
    Ok(1)
}

/// Writes the sectors `start..end` again, and returns the open file. If the previous process ended
/// with a failed sync, its last write may be readable from the page cache without being on disk.
fn rewrite_last_write(segment: &Segment, start: u32, end: u32, sync: bool) -> io::Result<File> {
    let file = segment.open_for_writing()?;
    let mut buffer = AlignedBuffer::new((end - start) as usize * SECTOR_BYTES);
    let content = buffer.as_mut_slice();
    // Read through the page cache, as the scan did, to get the same bytes that it verified.
    File::open(&segment.path)?.read_exact_at(content, u64::from(start) * SECTOR_BYTES as u64)?;
    write_sectors(&file, start, content, sync)?;
    Ok(file)
}

/// Builds the index by replaying the records of all live writes in order.
pub(super) fn build_index(layout: &LogLayout) -> io::Result<FrameIndex> {
    let mut index = FrameIndex::default();
    for (segment, writes) in &layout.live {
        let (mut reader, _) = SegmentReader::at_write(segment, 0, writes.first)?;
        loop {
            while let Some((offset, record)) = reader.next_record()? {
                index.apply(&record.as_record(), segment, offset)?;
            }
            if reader.end_sector() >= writes.end_sector {
                break;
            }
            reader.next_write()?;
        }
    }
    Ok(index)
}
