//! Injects a torn write into a closed log, for tests.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::recovery::{reconstruct_log, scan_segment};
use super::sector::{SECTOR_BYTES, SectorHeader};
use super::segment::{Segment, SegmentFiles};

/// Adds part of a write of `written.len()` sectors to the log in `dir`, as a power failure would.
/// Only the sectors for which `written` is true are stored.
///
/// # Errors
///
/// No segment has space for that many sectors, the log is damaged, or an I/O error occurred.
pub(crate) fn inject_torn_write(dir: &Path, written: &[bool]) -> io::Result<()> {
    let SegmentFiles { segments, .. } = Segment::list(dir)?;
    let scans: io::Result<Vec<_>> = segments
        .into_iter()
        .map(|(_, segment_file)| scan_segment(segment_file))
        .collect();
    let layout = reconstruct_log(scans?)?;
    let sector_count = u32::try_from(written.len()).map_err(io::Error::other)?;
    let end_of_log = layout
        .live
        .last()
        .map(|(segment, writes)| (segment, writes.end_sector));
    let target = end_of_log
        .into_iter()
        .chain(layout.spares.iter().map(|segment| (segment, 0)))
        .find(|(segment, start)| segment.sectors - start >= sector_count);
    let (segment, start) = target.ok_or_else(|| io::Error::other("too many sectors"))?;
    let file = File::options().write(true).open(&segment.path)?;
    for (index, _) in (0..).zip(written).filter(|(_, written)| **written) {
        let header = SectorHeader {
            write_number: layout.last_write + 1,
            attempt: 0,
            index,
            sector_count,
        };
        let mut sector = [b't'; SECTOR_BYTES];
        header.seal(&mut sector);
        file.write_all_at(&sector, u64::from(start + index) * SECTOR_BYTES as u64)?;
    }
    Ok(())
}
