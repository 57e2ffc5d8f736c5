//! The file `state/CURRENT`, which names the current generation. It is distinct from the `CURRENT`
//! file that RocksDB keeps inside each generation.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::codec;
use crate::data_dir;

/// The content of `state/CURRENT`. Replacing this file is the atomic step that installs a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CurrentFile {
    /// The number of the current generation, which is also the name of its directory.
    pub(crate) generation: u64,
    /// The index of the snapshot or backup from which the generation was created, if any. After a
    /// crash the log may end before this index, because it is purged only after this file is
    /// replaced.
    pub(crate) installed_index: Option<u64>,
}

impl CurrentFile {
    /// The temporary file that [`CurrentFile::write`] leaves if the process is killed.
    pub(super) const TEMP_NAME: &str = "CURRENT.new";

    pub(crate) fn generation_path(self, dir: &Path) -> PathBuf {
        dir.join(self.generation.to_string())
    }

    /// Reads `CURRENT` in `dir`, or returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the content is invalid or its checksum does not match.
    pub(crate) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let text = match fs::read_to_string(dir.join("CURRENT")) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        Self::parse(&text).map(Some).ok_or_else(|| {
            codec::invalid_data(format!("CURRENT has invalid content {:?}", text.trim()))
        })
    }

    /// Like [`Self::read`], but returns `None` only if no state was ever created. The file is
    /// written before the first generation, so it must exist if anything else does.
    pub(crate) fn read_unless_new(dir: &Path) -> io::Result<Option<Self>> {
        let current = Self::read(dir)?;
        if current.is_none() && dir.try_exists()? && !is_uninitialized(dir)? {
            return Err(codec::invalid_data("CURRENT is missing"));
        }
        Ok(current)
    }

    /// Atomically and durably replaces `CURRENT` in `dir`.
    pub(crate) fn write(self, dir: &Path) -> io::Result<()> {
        data_dir::replace_file(&dir.join("CURRENT"), self.to_string().as_bytes())
    }

    fn text_without_checksum(self) -> String {
        let installed = self
            .installed_index
            .map(|index| format!("installed {index}\n"));
        format!(
            "generation {}\n{}",
            self.generation,
            installed.unwrap_or_default()
        )
    }

    fn parse(text: &str) -> Option<Self> {
        let mut crc = None;
        let mut current = Self {
            generation: 0,
            installed_index: None,
        };
        for line in text.lines() {
            match line.split_once(' ')? {
                ("generation", number) => current.generation = number.parse().ok()?,
                ("installed", index) => current.installed_index = Some(index.parse().ok()?),
                // The checksum covers the preceding lines. Older versions wrote none.
                ("crc", hex) => crc = Some(u32::from_str_radix(hex, 16).ok()?),
                _ => return None,
            }
        }
        let is_valid =
            crc.is_none_or(|crc| crc == crc32c::crc32c(current.text_without_checksum().as_bytes()));
        (current.generation > 0 && is_valid).then_some(current)
    }
}

impl std::fmt::Display for CurrentFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let body = self.text_without_checksum();
        writeln!(f, "{body}crc {:08x}", crc32c::crc32c(body.as_bytes()))
    }
}

/// Whether no state was ever created in `dir`. An interrupted first start may have left a partial
/// `CURRENT.new`, which is simply overwritten.
fn is_uninitialized(dir: &Path) -> io::Result<bool> {
    for item in fs::read_dir(dir)? {
        if item?.file_name() != CurrentFile::TEMP_NAME {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_file_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(CurrentFile::read(dir.path()).unwrap(), None);
        for installed_index in [None, Some(17)] {
            let current = CurrentFile {
                generation: 3,
                installed_index,
            };
            current.write(dir.path()).unwrap();
            assert_eq!(CurrentFile::read(dir.path()).unwrap(), Some(current));
        }
        fs::write(dir.path().join("CURRENT"), "generation x\n").unwrap();
        assert_eq!(
            CurrentFile::read(dir.path()).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
        fs::write(dir.path().join("CURRENT"), "generation 3\n").unwrap();
        let old = CurrentFile::read(dir.path()).unwrap().unwrap();
        assert_eq!(old.generation, 3, "a file without a checksum is accepted");
    }

    /// Fault 34. If the file named another generation, startup could delete the real one as a
    /// leftover.
    #[test]
    fn no_flipped_bit_changes_the_parsed_content() {
        let current = CurrentFile {
            generation: 12,
            installed_index: Some(345),
        };
        let text = current.to_string().into_bytes();
        for bit in 0..text.len() * 8 {
            let mut flipped = text.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let read = std::str::from_utf8(&flipped)
                .ok()
                .and_then(CurrentFile::parse);
            assert!(
                read.is_none_or(|read| read == current),
                "{:?}",
                String::from_utf8_lossy(&flipped)
            );
        }
    }
}
