use std::{
    fmt,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// At most one line a second about one thing.
const LINE_EVERY: Duration = Duration::from_secs(1);
const REASON_CHARS_MAX: usize = 1_000;

/// Says that something happens to connections, at most once a second, and how often it did.
#[derive(Debug)]
pub struct RateLimitedLog {
    what: &'static str,
    said: Mutex<Said>,
}

#[derive(Debug, Default)]
struct Said {
    last: Option<Instant>,
    since: u64,
}

impl RateLimitedLog {
    /// Nothing happened yet; `what` does.
    pub fn new(what: &'static str) -> Self {
        Self {
            what,
            said: Mutex::default(),
        }
    }

    /// It happened once more, because of `why`.
    pub fn note(&self, why: &dyn fmt::Display) {
        let mut said = self.said.lock();
        said.since += 1;
        if said.last.is_none_or(|last| last.elapsed() >= LINE_EVERY) {
            let why = printable(&why.to_string());
            tracing::warn!(connections = said.since, %why, "{}", self.what);
            *said = Said {
                last: Some(Instant::now()),
                since: 0,
            };
        }
    }
}

/// A reason may quote a client, which must not forge log lines, control a terminal or fill the log.
fn printable(text: &str) -> String {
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
        assert_eq!(printable("\"ä\"\n\x1b[31m"), r#""ä"\n\u{1b}[31m"#);
        assert_eq!(printable(&"x".repeat(30_000)).len(), REASON_CHARS_MAX);
    }
}
