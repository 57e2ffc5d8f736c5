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
static JSON: AtomicBool = AtomicBool::new(false);

/// From now on also what is said beside the log, as the reason why the process ends, is JSON.
pub(crate) fn speak_json() {
    JSON.store(true, Ordering::SeqCst);
}

/// The reason why the process ends: its last line on standard error.
pub(crate) fn last_line(ended: &Failure) {
    say(&ended.message, Some(ended.exit));
}

/// A line beside the log, in the log's format and in one piece.
pub(crate) fn say(why: &str, exit: Option<Exit>) {
    let line = if JSON.load(Ordering::SeqCst) {
        let mut now = String::new();
        // Writing to a string cannot fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut now));
        let mut line = json!({ "timestamp": now, "level": "ERROR", "message": why });
        if let Some(exit) = exit {
            line["exit_code"] = (exit as u8).into();
        }
        format!("{line}\n")
    } else {
        format!("trellis: {why}\n")
    };
    // `eprintln!` would panic where nobody hears it any more.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Whether [`speak_json`] was called.
pub(crate) fn speaks_json() -> bool {
    JSON.load(Ordering::SeqCst)
}

/// Sends what is logged to standard error, with colours on a terminal only. `tag` stands before
/// each line when several nodes share one terminal.
pub(crate) fn start(settings: &Settings, tag: Option<String>) {
    // Checked when the settings were made; should it fail all the same, the default will do.
    let filter = EnvFilter::try_new(with_quiet_libraries(&settings.log)).unwrap_or_default();
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(io::stderr().is_terminal())
        .with_target(false)
        // A standard error that nobody reads any more is no reason to panic.
        .log_internal_errors(false)
        .with_writer(Tagged {
            tag: tag.filter(|_| !settings.log_json),
        });
    let started = if settings.log_json {
        builder.json().flatten_event(true).try_init()
    } else {
        builder.try_init()
    };
    if let Err(error) = started {
        eprintln!("trellis: cannot initialize logging: {error}");
    }
}

/// What openraft's lines are filtered by.
const RAFT: &str = "openraft";

static SILENT: AtomicBool = AtomicBool::new(false);

/// From now on nothing is logged: the reason why the process ends is to be the last line, and other threads see the
/// consequences of it before they are gone.
pub(crate) fn fall_silent() {
    // Whoever is writing a line has the lock until it is written, so none comes later.
    let _between_lines = io::stderr().lock();
    SILENT.store(true, Ordering::SeqCst);
}

/// openraft tells every vote and every failed attempt in its own words; what an operator needs to know of it is
/// said by us. Its module `raft` adds an error each time that nobody waits any more for what it was asked, as when a
/// client hangs up in the middle of a read; whoever does wait is told by what it returns. Whoever names it in the
/// filter gets what they ask for. rustls warns of whatever clients send that is odd, at each connection.
fn with_quiet_libraries(filter: &str) -> String {
    let mut quiet = String::new();
    if !filter.contains(RAFT) {
        quiet.push_str(&format!("{RAFT}=error,{RAFT}::raft=off,"));
    }
    if !filter.contains("rustls") {
        quiet.push_str("rustls=off,");
    }
    quiet + filter
}

/// Standard error, with a tag before each line.
struct Tagged {
    tag: Option<String>,
}

/// One line on its way; written with one call, so that the lines of several processes do not mix.
struct Line {
    bytes: Vec<u8>,
}

impl<'a> MakeWriter<'a> for Tagged {
    type Writer = Line;

    fn make_writer(&'a self) -> Line {
        let mut bytes = Vec::with_capacity(256);
        if let Some(tag) = &self.tag {
            bytes.extend_from_slice(tag.as_bytes());
            bytes.extend_from_slice(b" | ");
        }
        Line { bytes }
    }
}

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        let mut stderr = io::stderr().lock();
        if SILENT.load(Ordering::SeqCst) {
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
    fn a_read_that_nobody_waits_for_any_more_is_no_error() {
        let filter = EnvFilter::try_new(with_quiet_libraries("info")).expect("it is a filter");
        let heard = filter.to_string();
        assert!(heard.contains(&format!("{RAFT}::raft=off")), "{heard}");
        assert!(heard.contains("openraft=error"), "{heard}");
        assert_eq!(
            with_quiet_libraries("openraft=debug"),
            "rustls=off,openraft=debug"
        );
    }
}
