//! A rate-limited warning for events that clients can cause at will, such as refused connections.

use std::{
    fmt,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// The minimum time between two lines from one [`RateLimitedLog`].
const LOG_INTERVAL: Duration = Duration::from_secs(1);
const REASON_CHARS_MAX: usize = 1_000;

/// Logs a warning about connections at most once a second, with the number of occurrences since the
/// previous line.
#[derive(Debug)]
pub struct RateLimitedLog {
    message: &'static str,
    counts_commands: bool,
    state: Mutex<LogState>,
}

#[derive(Debug, Default)]
struct LogState {
    last_logged: Option<Instant>,
    /// The number of occurrences since the last line was logged.
    unlogged: u64,
    /// The reason for the first of them.
    reason: String,
}

impl RateLimitedLog {
    /// Creates a log whose lines have the text `message`.
    pub fn new(message: &'static str) -> Self {
        Self {
            message,
            counts_commands: false,
            state: Mutex::default(),
        }
    }

    /// Like [`Self::new`], but log lines report the number of occurrences in the field `commands`
    /// instead of `connections`.
    pub fn for_commands(message: &'static str) -> Self {
        Self {
            counts_commands: true,
            ..Self::new(message)
        }
    }

    /// Counts one occurrence, and logs it with `reason` unless a line was logged within the last
    /// second.
    pub fn record(&self, reason: &dyn fmt::Display) {
        let mut state = self.state.lock();
        let is_due = state
            .last_logged
            .is_none_or(|last| last.elapsed() >= LOG_INTERVAL);
        state.unlogged += 1;
        if is_due || state.unlogged == 1 {
            state.reason = sanitize(&reason.to_string());
        }
        if is_due {
            self.write(&mut state);
        }
    }

    /// Logs the occurrences since the last line, which would otherwise be counted in the next one.
    pub fn flush(&self) {
        let mut state = self.state.lock();
        if state.unlogged > 0 {
            self.write(&mut state);
        }
    }

    fn write(&self, state: &mut LogState) {
        let connections = (!self.counts_commands).then_some(state.unlogged);
        let commands = self.counts_commands.then_some(state.unlogged);
        tracing::warn!(connections, commands, why = %state.reason, "{}", self.message);
        *state = LogState {
            last_logged: Some(Instant::now()),
            ..LogState::default()
        };
    }
}

/// Escapes control characters and truncates `text`. It may quote a client, which must not be able
/// to forge log lines, control a terminal or fill the log.
pub fn sanitize(text: &str) -> String {
    let escaped = |c: char| {
        if c.is_control() {
            c.escape_default().to_string()
        } else {
            c.to_string()
        }
    };
    let text: String = text.chars().take(REASON_CHARS_MAX).map(escaped).collect();
    // Operators find audit lines by searching for `audit=`, so a client's text must not contain it.
    text.replace("audit=", r"audit\=")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_escaped_and_bounded() {
        assert_eq!(sanitize("\"ä\"\n\x1b[31m"), r#""ä"\n\u{1b}[31m"#);
        assert_eq!(sanitize("q audit=true"), r"q audit\=true");
        assert_eq!(sanitize(&"x".repeat(30_000)).len(), REASON_CHARS_MAX);
    }
}
