//! Logging to standard error, and the final line that gives the reason for an exit.
//!
//! The messages of [`print_error`] bypass the log filter, but use the log's format. After a fatal
//! error the log is muted, so that the reason remains the last line.

use std::{
    env,
    io::{self, IsTerminal as _, Write},
    sync::{
        LazyLock,
        atomic::{AtomicBool, Ordering},
    },
};

use serde_json::json;
use tracing::{Level, Metadata};
use tracing_subscriber::{
    EnvFilter,
    fmt::{
        MakeWriter,
        format::Writer,
        time::{FormatTime as _, SystemTime},
    },
};

use crate::exit::{Exit, Failure};

/// Whether error messages outside the log are printed as JSON.
static JSON_OUTPUT: AtomicBool = AtomicBool::new(false);

/// Whether standard error is systemd's journal. A child process inherits the variable even if its
/// output is redirected, so the variable names the stream's device and inode.
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let stream = rustix::fs::fstat(io::stderr()).ok();
    let stream = stream.map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
    stream.is_some() && stream == env::var("JOURNAL_STREAM").ok()
});

/// Returns the prefix from which the journal takes a line's priority. It does not store the prefix.
fn journal_prefix(level: Level) -> &'static str {
    match level {
        Level::ERROR if *IS_JOURNAL => "<3>",
        Level::WARN if *IS_JOURNAL => "<4>",
        _ => "",
    }
}

/// Makes [`print_error`] write JSON from now on. It can be called before logging starts, so that a
/// validation error is JSON too.
pub(crate) fn enable_json() {
    JSON_OUTPUT.store(true, Ordering::SeqCst);
}

/// Prints why the process exits. This should be its last line on standard error.
pub(crate) fn print_exit_reason(failure: &Failure) {
    print_error(&failure.message, Some(failure.exit));
}

/// Writes a message to standard error in one call, bypassing the log filter and muting. In JSON it
/// has the level `ERROR`, and includes `exit` if that is given.
pub(crate) fn print_error(message: &str, exit: Option<Exit>) {
    let line = if JSON_OUTPUT.load(Ordering::SeqCst) {
        let mut now = String::new();
        // Writing to a string cannot fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut now));
        let mut line = json!({ "timestamp": now, "level": "ERROR", "message": message });
        if let Some(exit) = exit {
            line["exit_code"] = (exit as u8).into();
        }
        format!("{line}\n")
    } else {
        format!("trellis: {message}\n")
    };
    let line = format!("{}{line}", journal_prefix(Level::ERROR));
    // `eprintln!` would panic if standard error is closed.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Returns whether [`enable_json`] was called.
pub(crate) fn is_json_enabled() -> bool {
    JSON_OUTPUT.load(Ordering::SeqCst)
}

/// Starts logging to standard error, with colors only on a terminal. `tag` prefixes each line of a
/// text log, to distinguish nodes that share a terminal.
pub(crate) fn init_logging(filter: &str, is_json: bool, tag: Option<String>) {
    // The filter has been validated. If it fails anyway, the default filter applies.
    let filter = EnvFilter::try_new(with_quiet_libraries(filter)).unwrap_or_default();
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(io::stderr().is_terminal())
        .with_target(false)
        // The subscriber reports its own errors with `eprintln!`, which panics if standard error is
        // closed.
        .log_internal_errors(false)
        .with_writer(TaggedStderr {
            tag: tag.filter(|_| !is_json),
        });
    let result = if is_json {
        builder.json().flatten_event(true).try_init()
    } else {
        builder.try_init()
    };
    if let Err(error) = result {
        print_error(&format!("cannot initialize logging: {error}"), None);
    }
}

/// The `tracing` target of openraft's messages.
const OPENRAFT_TARGET: &str = "openraft";

static MUTED: AtomicBool = AtomicBool::new(false);

/// Discards all further log lines. Other threads may still log the consequences of a fatal error,
/// but its reason must be the last line.
pub(crate) fn mute_logging() {
    // A writer checks the flag and writes its line under this lock, so no line can appear after
    // this function returns.
    let _stderr = io::stderr().lock();
    MUTED.store(true, Ordering::SeqCst);
}

/// Adds directives that quiet openraft and rustls, unless `filter` mentions them.
///
/// openraft logs every vote and failed attempt, and Trellis reports the relevant events itself.
/// `openraft::raft` also logs an error whenever a caller stops waiting for a result, as when a
/// client disconnects during a read. Callers that do wait get errors as return values. rustls warns
/// about every connection that sends invalid data.
fn with_quiet_libraries(filter: &str) -> String {
    let mut quiet = String::new();
    if !filter.contains(OPENRAFT_TARGET) {
        quiet.push_str(&format!(
            "{OPENRAFT_TARGET}=error,{OPENRAFT_TARGET}::raft=off,"
        ));
    }
    if !filter.contains("rustls") {
        quiet.push_str("rustls=off,");
    }
    quiet + filter
}

/// A log destination that writes to standard error, with an optional tag before each line.
struct TaggedStderr {
    tag: Option<String>,
}

/// Buffers one log line and writes it in one call when dropped, so that the lines of several
/// processes do not mix.
struct LineBuffer {
    bytes: Vec<u8>,
}

impl<'a> MakeWriter<'a> for TaggedStderr {
    type Writer = LineBuffer;

    fn make_writer(&'a self) -> LineBuffer {
        let mut bytes = Vec::with_capacity(256);
        if let Some(tag) = &self.tag {
            bytes.extend_from_slice(tag.as_bytes());
            bytes.extend_from_slice(b" | ");
        }
        LineBuffer { bytes }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> LineBuffer {
        let mut line = self.make_writer();
        line.bytes
            .splice(..0, journal_prefix(*event.level()).bytes());
        line
    }
}

impl Write for LineBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for LineBuffer {
    fn drop(&mut self) {
        let mut stderr = io::stderr().lock();
        if MUTED.load(Ordering::SeqCst) {
            return;
        }
        // A failure to write to standard error cannot be reported anywhere.
        let _ = stderr.write_all(&self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hundreds of such lines at the level `ERROR` would make a healthy node look broken.
    #[test]
    fn openraft_errors_about_abandoned_requests_are_filtered() {
        let filter = EnvFilter::try_new(with_quiet_libraries("info")).expect("a valid filter");
        let directives = filter.to_string();
        assert!(
            directives.contains(&format!("{OPENRAFT_TARGET}::raft=off")),
            "{directives}"
        );
        assert!(directives.contains("openraft=error"), "{directives}");
        assert_eq!(
            with_quiet_libraries("openraft=debug"),
            "rustls=off,openraft=debug"
        );
    }
}
