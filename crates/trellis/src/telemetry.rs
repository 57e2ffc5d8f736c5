use std::{
    io::{self, IsTerminal as _, Write},
    sync::atomic::{AtomicBool, Ordering},
};

use serde_json::json;
use tracing_subscriber::{
    EnvFilter,
    fmt::{
        MakeWriter,
        format::Writer,
        time::{FormatTime as _, SystemTime},
    },
};

use crate::{
    exit::{Exit, Failure},
    settings::Settings,
};

/// Whether whoever reads standard error expects JSON on every line.
static JSON_OUTPUT: AtomicBool = AtomicBool::new(false);

/// From now on also what is said beside the log, as the reason why the process ends, is JSON.
pub(crate) fn enable_json() {
    JSON_OUTPUT.store(true, Ordering::SeqCst);
}

/// The reason why the process ends: its last line on standard error.
pub(crate) fn print_exit_reason(failure: &Failure) {
    print_error(&failure.message, Some(failure.exit));
}

/// A line beside the log, in the log's format and in one piece.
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
    // `eprintln!` would panic where nobody hears it any more.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Whether [`speak_json`] was called.
pub(crate) fn is_json_enabled() -> bool {
    JSON_OUTPUT.load(Ordering::SeqCst)
}

/// Sends what is logged to standard error, with colours on a terminal only. `tag` stands before
/// each line when several nodes share one terminal.
pub(crate) fn init_logging(settings: &Settings, tag: Option<String>) {
    // Checked when the settings were made; should it fail all the same, the default will do.
    let filter = EnvFilter::try_new(with_quiet_libraries(&settings.log)).unwrap_or_default();
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(io::stderr().is_terminal())
        .with_target(false)
        // A standard error that nobody reads any more is no reason to panic.
        .log_internal_errors(false)
        .with_writer(TaggedStderr {
            tag: tag.filter(|_| !settings.log_json),
        });
    let result = if settings.log_json {
        builder.json().flatten_event(true).try_init()
    } else {
        builder.try_init()
    };
    if let Err(error) = result {
        eprintln!("trellis: cannot initialize logging: {error}");
    }
}

/// What openraft's lines are filtered by.
const OPENRAFT_TARGET: &str = "openraft";

static MUTED: AtomicBool = AtomicBool::new(false);

/// From now on nothing is logged: the reason why the process ends is to be the last line, and other threads see the
/// consequences of it before they are gone.
pub(crate) fn mute_logging() {
    // Whoever is writing a line has the lock until it is written, so none comes later.
    let _stderr = io::stderr().lock();
    MUTED.store(true, Ordering::SeqCst);
}

/// openraft tells every vote and every failed attempt in its own words; what an operator needs to know of it is
/// said by us. Its module `raft` adds an error each time that nobody waits any more for what it was asked, as when a
/// client hangs up in the middle of a read; whoever does wait is told by what it returns. Whoever names it in the
/// filter gets what they ask for. rustls warns of whatever clients send that is odd, at each connection.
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

/// Standard error, with a tag before each line.
struct TaggedStderr {
    tag: Option<String>,
}

/// One line on its way; written with one call, so that the lines of several processes do not mix.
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
        // Nowhere to complain if standard error is gone.
        let _ = stderr.write_all(&self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With hundreds of lines at ERROR a healthy node looks like a broken one.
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
