//! A wall clock that libfaketime substitutes for the real one in a process.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};

/// The locations of libfaketime on Debian, for x86-64 and arm64.
const FAKETIME_PATHS: [&str; 2] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
];

/// A wall clock for one process, at an offset that libfaketime reads from a file. The monotonic
/// clock is not affected.
#[derive(Debug)]
pub(super) struct FakeClock {
    offset_file: PathBuf,
    library: &'static str,
}

impl FakeClock {
    /// Creates a clock with an offset of zero.
    pub(super) fn new(offset_file: PathBuf) -> Result<Self> {
        let library = FAKETIME_PATHS
            .into_iter()
            .find(|path| fs::exists(path).unwrap_or(false))
            .context("libfaketime is not installed (Debian's package faketime)")?;
        let clock = Self {
            offset_file,
            library,
        };
        clock.set(0)?;
        Ok(clock)
    }

    pub(super) fn set(&self, offset_s: i64) -> Result<()> {
        // Replace the file by renaming, so that a reader never sees a partial value.
        let temp_file = self.offset_file.with_extension("new");
        fs::write(&temp_file, format!("{offset_s:+}\n"))?;
        Ok(fs::rename(temp_file, &self.offset_file)?)
    }

    /// Returns the environment variables that make a process use this clock.
    pub(super) fn env_variables(&self) -> Vec<(String, String)> {
        let file = self.offset_file.display().to_string();
        [
            ("LD_PRELOAD", self.library),
            ("FAKETIME_TIMESTAMP_FILE", &file),
            ("FAKETIME_NO_CACHE", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            // Otherwise timed waits end at once, and the background threads of jemalloc spin.
            ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
    }

    /// Returns whether the process has loaded libfaketime.
    pub(super) fn is_used_by(&self, pid: std::num::NonZero<i32>) -> Result<bool> {
        Ok(fs::read_to_string(format!("/proc/{pid}/maps"))?.contains(self.library))
    }
}
