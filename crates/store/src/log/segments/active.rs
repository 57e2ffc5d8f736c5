//! The file that names the segment that is being written.
//!
//! The segments alone cannot show that the newest of them is missing or short: what remains is a valid, older log. This
//! file records that segment's first group and length. It is updated after that group is synced and before the group is
//! acknowledged, so a crash never leaves it ahead of the log.
//!
//! Earlier releases ignore the file. It may therefore be absent or out of date, and is only a lower bound.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::scan::Chain;
use super::sector::{Head, SECTOR};
use crate::codec;
use crate::folder::replace_file;

pub(super) const NAME: &str = "ACTIVE";

/// The open file. It is one sector, which is overwritten in place, so an update is atomic and needs no free space.
pub(super) struct ActiveFile {
    file: File,
    sync: bool,
}

impl ActiveFile {
    /// Checks that `chain` includes the recorded segment with its recorded length.
    ///
    /// # Errors
    ///
    /// `InvalidData` if it does not, or if the file is damaged; otherwise the I/O error.
    pub(super) fn verify(dir: &Path, chain: &Chain) -> io::Result<()> {
        let bytes = match fs::read(dir.join(NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        let sector = <&[u8; SECTOR]>::try_from(&bytes[..]).ok();
        let head = sector.and_then(|sector| Head::read(sector).ok());
        let Some(Head { group, count, .. }) =
            head.ok_or_else(|| codec::invalid(format!("{NAME} is damaged")))?
        else {
            return Ok(());
        };
        if chain.last < group {
            return Err(codec::invalid(format!(
                "it ends with group {}, and the segment that begins with group {group} is missing or outdated",
                chain.last
            )));
        }
        match chain.live.iter().find(|(_, whole)| whole.first == group) {
            Some((segment, _)) if segment.sectors != count => Err(codec::invalid(format!(
                "{} has {} bytes, but was created with {}",
                segment.name(),
                u64::from(segment.sectors) * SECTOR as u64,
                u64::from(count) * SECTOR as u64
            ))),
            _ => Ok(()),
        }
    }

    /// Opens the file, and creates it if necessary.
    pub(super) fn open(dir: &Path, sync: bool) -> io::Result<Self> {
        let path = dir.join(NAME);
        match (path.exists(), sync) {
            (true, _) => {}
            (false, true) => replace_file(&path, &[0; SECTOR])?,
            (false, false) => fs::write(&path, [0; SECTOR])?,
        }
        let file = File::options().write(true).open(path)?;
        Ok(Self { file, sync })
    }

    /// Records the segment of this many sectors that begins with `group`. That group must be on disk.
    pub(super) fn record(&self, group: u64, sectors: u32) -> io::Result<()> {
        let head = Head {
            group,
            attempt: 0,
            index: 0,
            count: sectors,
        };
        let mut sector = [0; SECTOR];
        head.seal(&mut sector);
        self.file.write_all_at(&sector, 0)?;
        if self.sync {
            self.file.sync_data()?;
        }
        Ok(())
    }
}
