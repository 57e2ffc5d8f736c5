use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::codec;
use crate::data_dir;

/// Which generation is the state: the file `CURRENT` in its folder, swapped last when a snapshot
/// is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CurrentFile {
    /// Name of the folder.
    pub(crate) generation: u64,
    /// Index at which the snapshot was that it began with, if it did. Up to there the log may be
    /// missing, for one crash long: it is purged after the pointer is swapped.
    pub(crate) installed_index: Option<u64>,
}

impl CurrentFile {
    /// What [`Pointer::write`] leaves beside `CURRENT` when it is killed.
    pub(super) const TEMP_NAME: &str = "CURRENT.new";

    pub(crate) fn generation_path(self, dir: &Path) -> PathBuf {
        dir.join(self.generation.to_string())
    }

    /// What is written in `folder`; `None` if it is new.
    ///
    /// # Errors
    ///
    /// `InvalidData` if it is no pointer; else what the disk said.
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

    /// Makes this the state, durably.
    ///
    /// # Errors
    ///
    /// What the disk said.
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
                // Of what stands before it. An older version wrote none.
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

    /// Fault 34. A pointer to another generation would make this one a left-over.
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
