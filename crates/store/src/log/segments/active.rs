//! The `ACTIVE` file, which identifies the segment that is being written.
//!
//! The segments alone cannot show that the newest of them is missing or too short, because what
//! remains is a valid, older log. This file records that segment's first write number and its
//! length. It is updated after that write is synced and before it is acknowledged, so a crash never
//! leaves the file ahead of the log.
//!
//! Earlier releases ignore the file. It may therefore be absent or out of date, and is only a lower
//! bound.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::recovery::LogLayout;
use super::sector::{SECTOR_BYTES, SectorHeader};
use crate::codec;
use crate::data_dir::replace_file;

pub(super) const FILE_NAME: &str = "ACTIVE";

/// The open `ACTIVE` file. It is one sector, which is overwritten in place, so an update is atomic
/// and needs no free space.
pub(super) struct ActiveFile {
    file: File,
    sync: bool,
}

impl ActiveFile {
    /// Checks that the log reaches the recorded segment and, if that segment is still live, that it
    /// has the recorded length.
    ///
    /// # Errors
    ///
    /// `InvalidData` if a check fails or the file is damaged.
    pub(super) fn verify(dir: &Path, layout: &LogLayout) -> io::Result<()> {
        let bytes = match fs::read(dir.join(FILE_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        let sector = <&[u8; SECTOR_BYTES]>::try_from(&bytes[..]).ok();
        let header = sector.and_then(|sector| SectorHeader::read(sector).ok());
        let Some(SectorHeader {
            write_number: first_write,
            sector_count: sectors,
            ..
        }) = header.ok_or_else(|| codec::invalid_data(format!("{FILE_NAME} is damaged")))?
        else {
            return Ok(());
        };
        if layout.last_write < first_write {
            return Err(codec::invalid_data(format!(
                "it ends with group {}, and the segment that begins with group {first_write} is missing or outdated",
                layout.last_write
            )));
        }
        match layout
            .live
            .iter()
            .find(|(_, writes)| writes.first == first_write)
        {
            Some((segment, _)) if segment.sectors != sectors => Err(codec::invalid_data(format!(
                "{} has {} bytes, but was created with {}",
                segment.name(),
                u64::from(segment.sectors) * SECTOR_BYTES as u64,
                u64::from(sectors) * SECTOR_BYTES as u64
            ))),
            _ => Ok(()),
        }
    }

    /// Opens the file, and creates it if necessary.
    pub(super) fn open(dir: &Path, sync: bool) -> io::Result<Self> {
        let path = dir.join(FILE_NAME);
        match (path.exists(), sync) {
            (true, _) => {}
            (false, true) => replace_file(&path, &[0; SECTOR_BYTES])?,
            (false, false) => fs::write(&path, [0; SECTOR_BYTES])?,
        }
        let file = File::options().write(true).open(path)?;
        Ok(Self { file, sync })
    }

    /// Records that the active segment starts with write `first_write` and has `sectors` sectors.
    /// That write must already be synced.
    pub(super) fn record(&self, first_write: u64, sectors: u32) -> io::Result<()> {
        let header = SectorHeader {
            write_number: first_write,
            attempt: 0,
            index: 0,
            sector_count: sectors,
        };
        let mut sector = [0; SECTOR_BYTES];
        header.seal(&mut sector);
        self.file.write_all_at(&sector, 0)?;
        if self.sync {
            self.file.sync_data()?;
        }
        Ok(())
    }
}
