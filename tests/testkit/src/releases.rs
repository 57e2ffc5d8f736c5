//! Binaries and data files of earlier releases.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use crate::repository_path;

/// One row for each release: its version, commit, data format and feature level.
const TABLE: &str = include_str!("../../releases.txt");

/// An earlier release.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// Its commit, abbreviated as in `tests/folders` and the modules of its tests.
    pub commit: &'static str,
    /// The highest feature level that it supports.
    pub level: u32,
}

impl Release {
    /// The first release, which has no managed queues.
    pub const FIRST: Self = Self::listed("0.1.0-preview");
    /// Release 0.1.0.
    pub const V0_1: Self = Self::listed("0.1.0");
    /// Release 0.2.0.
    pub const V0_2: Self = Self::listed("0.2.0");
    /// Release 0.3.0.
    pub const V0_3: Self = Self::listed("0.3.0");
    /// Release 0.4.0.
    pub const V0_4: Self = Self::listed("0.4.0");
    /// Release 0.5.0.
    pub const V0_5: Self = Self::listed("0.5.0");
    /// Release 0.6.0.
    pub const V0_6: Self = Self::listed("0.6.0");
    /// Release 0.7.0.
    pub const V0_7: Self = Self::listed("0.7.0");
    /// Release 0.8.0.
    pub const V0_8: Self = Self::listed("0.8.0");
    /// Release 0.9.0.
    pub const V0_9: Self = Self::listed("0.9.0");
    /// The only release beside which this one works.
    pub const PREVIOUS: Self = Self::V0_9;

    /// Looks up a version in `tests/releases.txt`. A constant for a version that is not listed
    /// does not compile.
    const fn listed(version: &str) -> Self {
        let mut lines = TABLE;
        loop {
            assert!(!lines.is_empty(), "tests/releases.txt lacks this version");
            let (line, later_lines) = split_at_first(lines, b'\n');
            let (first_word, columns) = split_at_first(line, b' ');
            if first_word.eq_ignore_ascii_case(version) {
                let (commit, columns) = split_at_first(columns, b' ');
                let (_format, level) = split_at_first(columns, b' ');
                let Ok(level) = u32::from_str_radix(level, 10) else {
                    panic!("a level in tests/releases.txt is not a number");
                };
                return Self { commit, level };
            }
            lines = later_lines;
        }
    }

    /// Returns the path of the release's binary, and builds it first if it is not cached. Panics if
    /// the build fails.
    pub fn binary(self) -> PathBuf {
        let built = Command::new("sh")
            .arg(repository_path("tests/scripts/old.sh"))
            .arg(self.commit)
            .output()
            .expect("a shell");
        assert!(
            built.status.success(),
            "{}",
            String::from_utf8_lossy(&built.stderr)
        );
        String::from_utf8_lossy(&built.stdout).trim().into()
    }

    /// Extracts the release's archived data files (`tests/folders`) into `directory`. Panics if
    /// there is no such archive.
    pub fn unpack(self, directory: &Path) {
        unpack_archive(self.commit, directory);
    }
}

/// Extracts `tests/folders/{name}.tar.gz` into `directory`. Panics if there is no such archive.
pub fn unpack_archive(name: &str, directory: &Path) {
    let unpacked = Command::new("tar")
        .args(["-x", "-z", "-f"])
        .arg(repository_path(&format!("tests/folders/{name}.tar.gz")))
        .arg("-C")
        .arg(directory)
        .status();
    assert!(unpacked.expect("tar").success());
}

/// Returns the text before `separator`, and the rest without surrounding whitespace. Constants
/// cannot call `str::split_once`.
const fn split_at_first(text: &str, separator: u8) -> (&str, &str) {
    let mut index = 0;
    while index < text.len() && text.as_bytes()[index] != separator {
        index += 1;
    }
    let (before, rest) = text.split_at(index);
    (before, rest.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listed_release_has_an_archive_in_its_data_format() {
        let rows: Vec<_> = TABLE
            .lines()
            .filter(|line| !line.starts_with('#'))
            .collect();
        let last = rows.last().expect("a release");
        assert!(last.contains(Release::PREVIOUS.commit), "{last}");
        for row in rows {
            let columns: Vec<_> = row.split_whitespace().collect();
            let [version, commit, format, level] = columns[..] else {
                panic!("'{row}' does not have four columns");
            };
            let release = Release::listed(version);
            assert_eq!(release.commit, commit);
            assert_eq!(release.level.to_string(), level);

            let extracted = Command::new("tar")
                .args(["-x", "-z", "--to-stdout", "--wildcards", "-f"])
                .arg(repository_path(&format!("tests/folders/{commit}.tar.gz")))
                .arg("*/FORMAT")
                .output()
                .expect("tar");
            let text = String::from_utf8_lossy(&extracted.stdout);
            let expected = format!("trellis {format}");
            assert_eq!(text.lines().next(), Some(expected.as_str()), "{row}");
        }
    }
}
