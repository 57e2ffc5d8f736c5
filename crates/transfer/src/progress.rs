//! The progress display of long-running commands.

use std::{
    io::{IsTerminal as _, Read, Write as _, stderr},
    time::{Duration, Instant},
};

use bytesize::ByteSize;
use trellis_store::BackupReader;

const CLEAR_LINE: &str = "\r\x1b[K";

/// A status line on standard error. A terminal shows it in place; otherwise a new line is written
/// every 10 seconds.
pub struct Progress {
    started_at: Instant,
    updated_at: Instant,
    is_quiet: bool,
    is_terminal: bool,
}

impl Progress {
    /// Starts the clock. With `is_quiet`, nothing is shown.
    pub fn new(is_quiet: bool) -> Self {
        let now = Instant::now();
        Self {
            started_at: now,
            updated_at: now,
            is_quiet,
            is_terminal: stderr().is_terminal(),
        }
    }

    /// Shows a line if an update is due. `line` receives the seconds since the start.
    pub(crate) fn update(&mut self, line: impl FnOnce(f64) -> String) {
        let interval = Duration::from_millis(if self.is_terminal { 200 } else { 10_000 });
        if self.is_quiet || self.updated_at.elapsed() < interval {
            return;
        }
        self.updated_at = Instant::now();
        let line = line(self.started_at.elapsed().as_secs_f64());
        // A closed standard error must not stop the command.
        let _ = if self.is_terminal {
            write!(stderr(), "{CLEAR_LINE}{line}")
        } else {
            writeln!(stderr(), "{line}")
        };
    }

    /// Shows how much of a backup has been read.
    pub fn update_backup(&mut self, action: &str, reader: &BackupReader<impl Read>) {
        self.update(|elapsed| {
            let jobs = reader.jobs();
            let size = ByteSize(reader.bytes_read());
            if !reader.header().only_tubes.is_empty() {
                return format!("{action}: {jobs} jobs, {size}");
            }
            let total = reader.header().jobs.max(jobs);
            let seconds_left = elapsed * (total - jobs) as f64 / jobs.max(1) as f64;
            format!("{action}: {jobs} of {total} jobs, {size}, {seconds_left:.0} s left")
        });
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal && self.updated_at > self.started_at {
            let _ = write!(stderr(), "{CLEAR_LINE}");
        }
    }
}
