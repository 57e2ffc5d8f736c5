//! A wall clock that libfaketime substitutes for the real one in a process.

use std::{env, fs, io, num::NonZero, path::PathBuf};

/// A wall clock at an offset that libfaketime reads from a file. The monotonic clock is not
/// affected.
#[derive(Debug)]
pub struct FakeClock {
    offset_file: PathBuf,
    library: String,
}

impl FakeClock {
    /// Creates a clock with an offset of zero.
    pub fn new(offset_file: PathBuf) -> io::Result<Self> {
        // Debian installs libraries in a directory per architecture.
        let architecture = env::consts::ARCH;
        let library = format!("/usr/lib/{architecture}-linux-gnu/faketime/libfaketimeMT.so.1");
        if !fs::exists(&library)? {
            return Err(io::Error::other(format!(
                "{library} is missing; install the package faketime"
            )));
        }
        let clock = Self {
            offset_file,
            library,
        };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the clock `offset_s` seconds ahead of the real time, or behind it if negative.
    pub fn set(&self, offset_s: i64) -> io::Result<()> {
        // Replace the file by renaming, so that a reader never sees a partial value.
        let temp_file = self.offset_file.with_extension("new");
        fs::write(&temp_file, format!("{offset_s:+}\n"))?;
        fs::rename(temp_file, &self.offset_file)
    }

    /// Returns the environment variables that make a process use this clock.
    pub fn env_variables(&self) -> Vec<(String, String)> {
        let file = self.offset_file.display().to_string();
        [
            ("LD_PRELOAD", self.library.as_str()),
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
    pub fn is_used_by(&self, pid: NonZero<i32>) -> io::Result<bool> {
        Ok(fs::read_to_string(format!("/proc/{pid}/maps"))?.contains(&self.library))
    }
}
