//! Finds the log in the segment files at startup, and distinguishes a torn write from damage.
//!
//! [`scan_segment`] verifies every sector of one file. It finds the consecutive complete writes at
//! the file's start, and collects *fragments* of later writes from the rest. [`reconstruct_log`]
//! then combines the scans. The newest complete write names the oldest live one, and all writes
//! between the two must exist. Files without any of those writes are spares.
//!
//! Each write is synced before the next one starts. A crash can therefore leave fragments of only
//! one write, the next, and only where that write would have been placed. Any other fragment of a
//! later write is damage. See rules 1 to 4 of ADR 0007.

use std::fs::File;
use std::io;
use std::sync::Arc;

use super::reader::SegmentReader;
use super::sector::{SECTOR_BYTES, SectorHeader};
use super::segment::Segment;
use crate::codec;

const SECTORS_PER_READ: usize = 2048;
const MIB: usize = 1024 * 1024;

/// Sectors of one write that were found outside the complete writes at the start of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WriteFragment {
    write_number: u64,
    /// The sector at which the write would have started, or `None` if that is before the start of
    /// the file.
    start_sector: Option<u32>,
}

/// The result of reading one segment file.
pub(super) struct SegmentScan {
    pub(super) segment: Arc<Segment>,
    /// The complete writes at the start of the file, if there are any.
    pub(super) writes: Option<CompleteWrites>,
    /// The fragments in the rest of the file whose write numbers are higher than those in `writes`.
    fragments: Vec<WriteFragment>,
}

impl SegmentScan {
    /// Checks that the file has a length with which a segment can have been created, because a
    /// crash never changes it. The segment size depends on the volume, so it need not be the
    /// `configured` one.
    pub(super) fn check_length(&self, configured: usize) -> io::Result<()> {
        let unit = if configured.is_multiple_of(MIB) {
            MIB as u64
        } else {
            SECTOR_BYTES as u64
        };
        let bytes = self.segment.path.metadata()?.len();
        // A write that is larger than a segment has a file of exactly its size.
        let is_one_large_write = self.writes.is_some_and(|writes| {
            writes.first == writes.last
                && u64::from(writes.end_sector) * SECTOR_BYTES as u64 == bytes
        });
        if bytes >= unit && (bytes.is_multiple_of(unit) || is_one_large_write) {
            Ok(())
        } else {
            Err(codec::invalid_data(format!(
                "{} has {bytes} bytes, which is not the length of a segment",
                self.segment.name()
            )))
        }
    }
}

/// A sequence of complete writes with consecutive numbers, which starts at the first sector of a
/// segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CompleteWrites {
    /// The number of the first write.
    pub(super) first: u64,
    /// The number of the last write.
    pub(super) last: u64,
    pub(super) last_start_sector: u32,
    /// The sector after the last write.
    pub(super) end_sector: u32,
}

/// The log as recovery found it: its live segments, and the files that can be reused.
pub(super) struct LogLayout {
    /// The segments that contain live writes, oldest first.
    pub(super) live: Vec<(Arc<Segment>, CompleteWrites)>,
    pub(super) spares: Vec<Arc<Segment>>,
    /// The number of the last complete write, or 0 if there is none.
    pub(super) last_write: u64,
    /// Whether part of the following write was found. That write was never acknowledged.
    pub(super) has_torn_write: bool,
}

/// Reads and verifies every sector of a segment.
///
/// # Errors
///
/// `InvalidData` if a sector is neither valid nor all zeros.
pub(super) fn scan_segment(segment: Segment) -> io::Result<SegmentScan> {
    let mut scanner = WriteScanner::default();
    let mut file = File::open(&segment.path)?;
    let mut buffer = vec![0; SECTORS_PER_READ * SECTOR_BYTES];
    let mut position = 0;
    while position < segment.sectors {
        let count = ((segment.sectors - position) as usize).min(SECTORS_PER_READ);
        let chunk = &mut buffer[..count * SECTOR_BYTES];
        io::Read::read_exact(&mut file, chunk)?;
        for sector in chunk.as_chunks::<SECTOR_BYTES>().0 {
            match SectorHeader::read(sector) {
                Ok(header) => scanner.on_sector(position, header),
                Err(_) => return Err(damaged_sector(&segment, position)),
            }
            position += 1;
        }
    }
    let (writes, fragments) = scanner.finish();
    Ok(SegmentScan {
        segment: Arc::new(segment),
        writes,
        fragments,
    })
}

/// Finds the writes in a segment from its sector headers, which it receives in file order.
#[derive(Default)]
struct WriteScanner {
    writes: Option<CompleteWrites>,
    /// The latest header and the first sector of the write that is being read, while none of its
    /// sectors is missing.
    current: Option<(SectorHeader, u32)>,
    /// Set at the first sector that does not continue the complete writes.
    prefix_ended: bool,
    fragments: Vec<WriteFragment>,
}

impl WriteScanner {
    fn on_sector(&mut self, position: u32, header: Option<SectorHeader>) {
        let continues = header.is_some_and(|header| match self.current {
            Some((previous, _)) => previous.is_followed_by(header),
            None => {
                let follows = self
                    .writes
                    .is_none_or(|writes| header.write_number == writes.last + 1);
                header.index == 0 && follows
            }
        });
        if self.prefix_ended || !continues {
            self.end_prefix();
            if let Some(header) = header {
                self.add_fragment(header.write_number, position.checked_sub(header.index));
            }
            return;
        }
        let Some(header) = header else { return };
        let start_sector = self
            .current
            .map_or(position, |(_, start_sector)| start_sector);
        self.current = Some((header, start_sector));
        if header.is_last() {
            self.current = None;
            let first = self
                .writes
                .map_or(header.write_number, |writes| writes.first);
            self.writes = Some(CompleteWrites {
                first,
                last: header.write_number,
                last_start_sector: start_sector,
                end_sector: position + 1,
            });
        }
    }

    /// Ends the sequence of complete writes. An unfinished write, and all later sectors, can only
    /// be fragments.
    fn end_prefix(&mut self) {
        self.prefix_ended = true;
        if let Some((header, start_sector)) = self.current.take() {
            self.add_fragment(header.write_number, Some(start_sector));
        }
    }

    fn add_fragment(&mut self, write_number: u64, start_sector: Option<u32>) {
        let fragment = WriteFragment {
            write_number,
            start_sector,
        };
        let is_later = self.writes.is_none_or(|writes| write_number > writes.last);
        if is_later && self.fragments.last() != Some(&fragment) {
            self.fragments.push(fragment);
        }
    }

    fn finish(mut self) -> (Option<CompleteWrites>, Vec<WriteFragment>) {
        self.end_prefix();
        (self.writes, self.fragments)
    }
}

/// Determines the live segments from the scans of all files, and whether the log ends with a torn
/// write.
///
/// # Errors
///
/// `InvalidData` if a live write is missing or duplicated, or there is a fragment that a crash
/// cannot explain.
pub(super) fn reconstruct_log(scans: Vec<SegmentScan>) -> io::Result<LogLayout> {
    let last = scans.iter().filter_map(|item| Some((item, item.writes?)));
    let Some((newest, writes)) = last.max_by_key(|(_, writes)| writes.last) else {
        let has_torn_write = check_fragments(&scans, None, &[])?;
        return Ok(LogLayout {
            live: Vec::new(),
            spares: scans.into_iter().map(|item| item.segment).collect(),
            last_write: 0,
            has_torn_write,
        });
    };
    let (newest, last) = (newest.segment.clone(), writes.last);
    let (_, oldest_live) = SegmentReader::at_write(&newest, writes.last_start_sector, last)?;

    let mut live: Vec<(Arc<Segment>, CompleteWrites)> = scans
        .iter()
        .filter_map(|item| Some((item.segment.clone(), item.writes?)))
        .filter(|(_, writes)| writes.last >= oldest_live)
        .collect();
    live.sort_by_key(|(_, writes)| writes.first);
    let mut expected = oldest_live;
    for (segment, writes) in &live {
        if writes.first != expected {
            return Err(codec::invalid_data(format!(
                "{} begins with group {}, and group {expected} is missing",
                segment.name(),
                writes.first
            )));
        }
        expected = writes.last + 1;
    }
    let has_torn_write = check_fragments(&scans, Some((&newest, writes)), &live)?;
    let is_live = |segment: &Arc<Segment>| live.iter().any(|(item, _)| Arc::ptr_eq(item, segment));
    let all = scans.into_iter().map(|item| item.segment);
    let spares = all.filter(|segment| !is_live(segment)).collect();
    Ok(LogLayout {
        live,
        spares,
        last_write: expected - 1,
        has_torn_write,
    })
}

/// Returns whether there are fragments of the write that follows the last complete one. Fails if
/// they are in the wrong position, or if there are fragments of a later write.
fn check_fragments(
    scans: &[SegmentScan],
    newest: Option<(&Arc<Segment>, CompleteWrites)>,
    live: &[(Arc<Segment>, CompleteWrites)],
) -> io::Result<bool> {
    let last = newest.map_or(0, |(_, writes)| writes.last);
    let mut is_torn = false;
    for scan in scans {
        let is_this_segment = |other: &Arc<Segment>| Arc::ptr_eq(&scan.segment, other);
        let expected_start = match newest {
            Some((newest, writes)) if is_this_segment(newest) => Some(writes.end_sector),
            _ if live.iter().any(|(live, _)| is_this_segment(live)) => None,
            _ => Some(0),
        };
        // Fragments with lower numbers are harmless. They are left from an earlier use of the file,
        // or from a torn write that was later repeated elsewhere.
        for fragment in scan
            .fragments
            .iter()
            .filter(|fragment| fragment.write_number > last)
        {
            if fragment.write_number != last + 1
                || expected_start.is_none()
                || fragment.start_sector != expected_start
            {
                return Err(codec::invalid_data(format!(
                    "{} contains part of group {}, but the preceding data ends with group {last}",
                    scan.segment.name(),
                    fragment.write_number
                )));
            }
            is_torn = true;
        }
    }
    Ok(is_torn)
}

fn damaged_sector(segment: &Segment, sector: u32) -> io::Error {
    codec::invalid_data(format!(
        "{} is damaged in the 512-byte sector at offset {}",
        segment.name(),
        u64::from(sector) * SECTOR_BYTES as u64
    ))
}
