use std::{
    fmt,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// At most one line a second about one thing.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
const REASON_CHARS_MAX: usize = 1_000;

/// Says that something happens to connections, at most once a second, and how often it did.
#[derive(Debug)]
pub struct RateLimitedLog {
    message: &'static str,
    state: Mutex<LogState>,
}

#[derive(Debug, Default)]
struct LogState {
    last_logged: Option<Instant>,
    unlogged: u64,
}

impl RateLimitedLog {
    /// Nothing happened yet; `what` does.
    pub fn new(message: &'static str) -> Self {
        Self {
            message,
            state: Mutex::default(),
        }
    }

    /// It happened once more, because of `why`.
    pub fn record(&self, reason: &dyn fmt::Display) {
        let mut state = self.state.lock();
        state.unlogged += 1;
        if state
            .last_logged
            .is_none_or(|last| last.elapsed() >= LOG_INTERVAL)
        {
            let reason = sanitize(&reason.to_string());
            tracing::warn!(connections = state.unlogged, why = %reason, "{}", self.message);
            *state = LogState {
                last_logged: Some(Instant::now()),
                unlogged: 0,
            };
        }
    }
}

/// A reason may quote a client, which must not forge log lines, control a terminal or fill the log.
fn sanitize(text: &str) -> String {
    let escaped = |c: char| match c.is_control() {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    text.chars().take(REASON_CHARS_MAX).map(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_escaped_and_bounded() {
        assert_eq!(sanitize("\"ä\"\n\x1b[31m"), r#""ä"\n\u{1b}[31m"#);
        assert_eq!(sanitize(&"x".repeat(30_000)).len(), REASON_CHARS_MAX);
    }
}
