//! A rate-limited log for events that clients can cause at will, such as refused connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::Mutex;

const INTERVAL: Duration = Duration::from_secs(1);
/// A line accepts no further reason once it has this size, which is enough for about 80.
const LINE_BYTES_MAX: usize = 8 * 1024;
const REASON_CHARS_MAX: usize = 1_000;
/// While this many clients have a rate limit of their own, further ones use [`SHARED`].
const CLIENTS_MAX: usize = 1_024;
/// The name of the rate limit that all unidentified clients share.
const SHARED: &str = "";

/// Logs about one warning per second for each client.
///
/// A client's first event is logged at once. Later ones are collected, and the next line lists
/// their distinct reasons. A frequent reason therefore does not hide a rare one.
#[derive(Debug)]
pub struct ClientLog {
    format: Format,
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Copy, Debug)]
struct Format {
    message: &'static str,
    counts_commands: bool,
    lists_reasons: bool,
}

impl ClientLog {
    /// Creates a log whose lines have the text `message`.
    pub fn new(message: &'static str) -> Self {
        Self {
            format: Format {
                message,
                counts_commands: false,
                lists_reasons: true,
            },
            state: Arc::default(),
        }
    }

    /// Like [`Self::new`], but the number of events is in the field `commands` instead of
    /// `connections`.
    pub fn for_commands(message: &'static str) -> Self {
        let mut log = Self::new(message);
        log.format.counts_commands = true;
        log
    }

    /// Makes each line quote only one of its reasons. This suits reasons that contain a
    /// measurement, because nearly all of them are distinct.
    #[must_use]
    pub fn with_one_reason(mut self) -> Self {
        self.format.lists_reasons = false;
        self
    }

    /// Logs an event within a second, under a rate limit that all clients share.
    pub fn record(&self, reason: &dyn fmt::Display) {
        self.record_for(SHARED, reason);
    }

    /// Logs an event within a second. `client` selects the rate limit, and is not logged. It must
    /// be a name that the operator has assigned, so that a client cannot multiply its lines.
    pub fn record_for(&self, client: &str, reason: &dyn fmt::Display) {
        let reason = sanitize(&reason.to_string());
        let mut state = self.state.lock();
        if let Some(line) = state.record(client, reason) {
            line.write(self.format);
        }
        if !state.has_writer {
            // A static log outlives any one runtime, so the writer is a thread instead of a task.
            let format = self.format;
            let shared = Arc::clone(&self.state);
            state.has_writer = thread::Builder::new()
                .name("client-log".to_owned())
                .spawn(move || write_until_idle(format, &shared))
                .is_ok();
        }
    }

    /// Logs the collected events at once. A process that exits would otherwise lose them.
    pub fn flush(&self) {
        let lines = self.state.lock().end_interval();
        for line in lines {
            line.write(self.format);
        }
    }
}

fn write_until_idle(format: Format, shared: &Mutex<State>) {
    loop {
        thread::sleep(INTERVAL);
        let mut state = shared.lock();
        let lines = state.end_interval();
        if lines.is_empty() {
            state.has_writer = false;
            return;
        }
        drop(state);
        for line in lines {
            line.write(format);
        }
    }
}

#[derive(Debug, Default)]
struct State {
    /// The next line of each client that has had a line in the current interval.
    next_lines: BTreeMap<String, Line>,
    has_writer: bool,
}

impl State {
    /// Returns a line if the event is to be logged at once.
    fn record(&mut self, client: &str, reason: String) -> Option<Line> {
        let has_room = self.next_lines.len() < CLIENTS_MAX || self.next_lines.contains_key(client);
        let client = if has_room { client } else { SHARED };
        if let Some(line) = self.next_lines.get_mut(client) {
            line.add(reason);
            return None;
        }
        self.next_lines.insert(client.to_owned(), Line::default());
        let mut line = Line::default();
        line.add(reason);
        Some(line)
    }

    /// Returns the collected lines, and forgets the clients that have none.
    fn end_interval(&mut self) -> Vec<Line> {
        self.next_lines.retain(|_, line| line.events > 0);
        self.next_lines.values_mut().map(std::mem::take).collect()
    }
}

#[derive(Debug, Default)]
struct Line {
    events: u64,
    reasons: BTreeSet<String>,
    bytes: usize,
    /// The number of events whose reason did not fit.
    omitted: u64,
}

impl Line {
    fn add(&mut self, reason: String) {
        self.events += 1;
        if self.reasons.contains(&reason) {
            return;
        }
        if self.bytes < LINE_BYTES_MAX {
            self.bytes += reason.len();
            self.reasons.insert(reason);
        } else {
            self.omitted += 1;
        }
    }

    fn text(&self, lists_reasons: bool) -> String {
        if !lists_reasons {
            return self.reasons.first().cloned().unwrap_or_default();
        }
        let mut parts: Vec<_> = self.reasons.iter().cloned().collect();
        if self.omitted > 0 {
            parts.push(format!("and {} more", self.omitted));
        }
        parts.join("; ")
    }

    fn write(&self, format: Format) {
        let connections = (!format.counts_commands).then_some(self.events);
        let commands = format.counts_commands.then_some(self.events);
        let why = self.text(format.lists_reasons);
        tracing::warn!(connections, commands, %why, "{}", format.message);
    }
}

/// Escapes control characters and truncates `text`. It may quote a client, which must not be able
/// to forge log lines, control a terminal or fill the log.
pub fn sanitize(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars().take(REASON_CHARS_MAX) {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    // Operators find audit lines by searching for `audit=`, so a client's text must not contain it.
    escaped.replace("audit=", r"audit\=")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_refusal_hides_no_other() {
        let mut state = State::default();
        assert!(state.record("shop", "a".to_owned()).is_some());
        for reason in ["a", "b", "a"] {
            assert!(state.record("shop", reason.to_owned()).is_none());
        }
        assert!(state.record("pay", "c".to_owned()).is_some());

        let lines = state.end_interval();
        assert_eq!(lines.len(), 1);
        assert_eq!(lines[0].text(true), "a; b");
        assert_eq!(lines[0].text(false), "a");
        assert_eq!(lines[0].events, 3);
        assert!(state.end_interval().is_empty());
        assert!(state.next_lines.is_empty());
    }

    #[test]
    fn a_line_is_bounded_and_counts_what_it_omits() {
        let mut line = Line::default();
        for number in 0..LINE_BYTES_MAX / 64 + 7 {
            line.add(format!("{number:064}"));
        }
        assert!(line.text(true).ends_with("; and 7 more"));
    }

    #[test]
    fn clients_beyond_the_limit_share_a_line() {
        let mut state = State::default();
        for number in 0..CLIENTS_MAX + 8 {
            state.record(&number.to_string(), "a".to_owned());
        }
        state.record("0", "b".to_owned());
        assert_eq!(state.next_lines.len(), CLIENTS_MAX + 1);
        assert_eq!(state.next_lines[SHARED].events, 7);
        assert_eq!(state.next_lines["0"].text(true), "b");
    }

    #[test]
    fn a_reason_is_escaped_and_bounded() {
        assert_eq!(sanitize("\"ä\"\n\x1b[31m"), r#""ä"\n\u{1b}[31m"#);
        assert_eq!(sanitize("q audit=true"), r"q audit\=true");
        assert_eq!(sanitize(&"x".repeat(30_000)).len(), REASON_CHARS_MAX);
    }
}
