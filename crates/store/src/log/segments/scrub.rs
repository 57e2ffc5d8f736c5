//! Verifies the sectors of a log that may be in use.

use std::{fs::File, io, os::unix::fs::FileExt, path::Path, time::Duration};

use super::active;
use super::sector::{SECTOR_BYTES, SectorHeader};
use super::segment::Segment;
use crate::{codec, page_cache};

const READ_BYTES: usize = 256 * 1024;
/// A read that overlaps a write can return half of a sector, so only a repeated mismatch is damage.
const REREADS: u32 = 3;
const REREAD_PAUSE: Duration = Duration::from_millis(50);

/// Verifies the checksum of every sector in the log's directory `dir`. That includes the spares,
/// because a start does too. `on_read` receives the size of each read.
pub(crate) fn verify_sectors(dir: &Path, on_read: &mut dyn FnMut(usize)) -> io::Result<()> {
    let segments = Segment::list(dir)?.segments;
    let paths = segments.into_iter().map(|(_, segment)| segment.path);
    for path in paths.chain([dir.join(active::FILE_NAME)]) {
        match verify_file(&path, on_read) {
            // A spare may be deleted at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

fn verify_file(path: &Path, on_read: &mut dyn FnMut(usize)) -> io::Result<()> {
    page_cache::evict(path);
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let mut buffer = vec![0_u8; READ_BYTES];
    for start in (0..len).step_by(READ_BYTES) {
        let chunk = &mut buffer[..(len - start).min(READ_BYTES as u64) as usize];
        file.read_exact_at(chunk, start)?;
        for (index, sector) in chunk.as_chunks::<SECTOR_BYTES>().0.iter().enumerate() {
            if SectorHeader::read(sector).is_err() {
                reread_sector(&file, path, start + (index * SECTOR_BYTES) as u64)?;
            }
        }
        on_read(chunk.len());
    }
    // The log writes with `O_DIRECT`, which is slower where pages are cached.
    page_cache::evict(path);
    Ok(())
}

fn reread_sector(file: &File, path: &Path, offset: u64) -> io::Result<()> {
    let mut sector = [0; SECTOR_BYTES];
    for _ in 0..REREADS {
        std::thread::sleep(REREAD_PAUSE);
        page_cache::evict(path);
        file.read_exact_at(&mut sector, offset)?;
        if SectorHeader::read(&sector).is_ok() {
            return Ok(());
        }
    }
    Err(codec::invalid_data(format!(
        "{} has an invalid 512-byte sector at offset {offset}",
        path.display()
    )))
}
