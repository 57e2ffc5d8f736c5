use std::fs::File;
use std::io;
use std::sync::Arc;

use trellis_types::seeded::{Bug, planted};

use super::reader::SegmentReader;
use super::sector::{SECTOR_BYTES, SectorHeader};
use super::segment::Segment;
use crate::codec;

/// Sectors looked at with one read.
const SECTORS_PER_READ: usize = 2048;
const MIB: usize = 1024 * 1024;

/// Sectors of one group outside of whole groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WriteFragment {
    write_number: u64,
    /// Where its group would begin; before the file's beginning it can't.
    start_sector: Option<u32>,
}

/// What lies in one segment: whole groups from its beginning on, and whatever is behind them.
pub(super) struct SegmentScan {
    pub(super) segment: Arc<Segment>,
    /// First and last of the whole groups; the sectors where the last one begins and ends.
    pub(super) writes: Option<CompleteWrites>,
    /// Behind the whole groups, as far as it belongs to later ones.
    fragments: Vec<WriteFragment>,
}

impl SegmentScan {
    /// Checks that a segment can have been created with its length, which a crash never changes. The length follows the
    /// size of the volume, so it need not be the `configured` one.
    pub(super) fn check_length(&self, configured: usize) -> io::Result<()> {
        let unit = match configured.is_multiple_of(MIB) {
            true => MIB as u64,
            false => SECTOR_BYTES as u64,
        };
        let bytes = self.segment.path.metadata()?.len();
        // A group that exceeds a segment has a file of exactly its size.
        let is_one_large_write = self.writes.is_some_and(|writes| {
            writes.first == writes.last
                && u64::from(writes.end_sector) * SECTOR_BYTES as u64 == bytes
        });
        match bytes >= unit && (bytes.is_multiple_of(unit) || is_one_large_write) {
            true => Ok(()),
            false => Err(codec::invalid_data(format!(
                "{} has {bytes} bytes, which is not the length of a segment",
                self.segment.name()
            ))),
        }
    }
}

/// Whole groups, one behind the other without a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CompleteWrites {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) last_start_sector: u32,
    pub(super) end_sector: u32,
}

/// The log as it is found: which segments count, and which may be used again.
pub(super) struct LogLayout {
    /// Oldest first.
    pub(super) live: Vec<(Arc<Segment>, CompleteWrites)>,
    pub(super) spares: Vec<Arc<Segment>>,
    /// The last group; 0 if there is none.
    pub(super) last_write: u64,
    /// Whether a write was under way that was never acknowledged.
    pub(super) has_torn_write: bool,
}

/// Reads all of a segment.
///
/// # Errors
///
/// `InvalidData` if a sector is neither what was written nor untouched; else what the disk said.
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
                Err(_) if planted(Bug::TornTailInTheMiddle) => scanner.on_sector(position, None),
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

/// The groups of a segment as its sectors are seen one after the other.
#[derive(Default)]
struct WriteScanner {
    writes: Option<CompleteWrites>,
    /// The group that is being seen, if all of it was there so far, and where it begins.
    current: Option<(SectorHeader, u32)>,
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

    /// Behind this there are only pieces.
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

/// Puts together what was found in all segments. Groups are numbered without a hole, so that
/// between the oldest that counts and the last whole one none may be missing; behind that, only of
/// the very next one there may be anything, in the place where it would have been written. Each
/// group is synced before the next one is begun: more than that no crash leaves.
///
/// # Errors
///
/// `InvalidData` if it is damaged; else what the disk said.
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
    for position in 0..live.len() {
        let (segment, writes) = &live[position];
        if writes.first != expected {
            if planted(Bug::TornTailInTheMiddle) {
                live.truncate(position);
                break;
            }
            return Err(codec::invalid_data(format!(
                "{} begins with group {}, and group {expected} is missing",
                segment.name(),
                writes.first
            )));
        }
        expected = writes.last + 1;
    }
    let has_torn_write = match planted(Bug::TornTailInTheMiddle) {
        true => false,
        false => check_fragments(&scans, Some((&newest, writes)), &live)?,
    };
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

/// Whether there are pieces of the group behind the last whole one; nothing else may be.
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
        // What is of no later group has its place elsewhere: it is left from an attempt that a
        // crash ended, or from before the file was used again.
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
