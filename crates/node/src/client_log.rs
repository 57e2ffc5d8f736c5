//! A log of refusals in which each client has its own rate limit.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use trellis_tls::sanitize;

const INTERVAL: Duration = Duration::from_secs(1);
/// A line accepts no further reason once it has this size, which is enough for about 80.
const LINE_BYTES_MAX: usize = 8 * 1024;

/// Logs about one warning per second for each client.
///
/// A client's first refusal is logged at once. Later ones are collected, and the next line lists
/// their distinct reasons. A frequent refusal therefore does not hide a rare one.
pub struct ClientLog {
    format: Format,
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Copy)]
struct Format {
    message: &'static str,
    counts_commands: bool,
}

impl ClientLog {
    /// Creates a log whose lines have the text `message`.
    pub fn new(message: &'static str) -> Self {
        Self {
            format: Format {
                message,
                counts_commands: false,
            },
            state: Arc::default(),
        }
    }

    /// Like [`Self::new`], but the number of refusals is in the field `commands` instead of
    /// `connections`.
    pub(crate) fn for_commands(message: &'static str) -> Self {
        let mut log = Self::new(message);
        log.format.counts_commands = true;
        log
    }

    /// Logs a refusal within a second. `client` selects the rate limit, and is not logged. It must
    /// be a name that the operator has assigned, so that a client cannot multiply its lines.
    pub fn record(&self, client: &str, reason: &dyn fmt::Display) {
        let reason = reason.to_string();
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

#[derive(Default)]
struct State {
    /// The next line of each client that has had a line in the current interval.
    next_lines: BTreeMap<String, Line>,
    has_writer: bool,
}

impl State {
    /// Returns a line if the refusal is to be logged at once.
    fn record(&mut self, client: &str, reason: String) -> Option<Line> {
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
        self.next_lines.retain(|_, line| line.refusals > 0);
        self.next_lines.values_mut().map(std::mem::take).collect()
    }
}

#[derive(Default)]
struct Line {
    refusals: u64,
    reasons: BTreeSet<String>,
    bytes: usize,
    /// The number of refusals whose reason did not fit.
    omitted: u64,
}

impl Line {
    fn add(&mut self, reason: String) {
        self.refusals += 1;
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

    fn text(&self) -> String {
        let mut parts: Vec<_> = self.reasons.iter().map(|text| sanitize(text)).collect();
        if self.omitted > 0 {
            parts.push(format!("and {} more", self.omitted));
        }
        parts.join("; ")
    }

    fn write(&self, format: Format) {
        let connections = (!format.counts_commands).then_some(self.refusals);
        let commands = format.counts_commands.then_some(self.refusals);
        tracing::warn!(connections, commands, why = %self.text(), "{}", format.message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_refusal_hides_no_other() {
        let mut state = State::default();
        assert!(state.record("shop", "a".to_owned()).is_some());
        for reason in ["a", "b\n", "a"] {
            assert!(state.record("shop", reason.to_owned()).is_none());
        }
        assert!(state.record("pay", "c".to_owned()).is_some());

        let lines = state.end_interval();
        assert_eq!(lines.len(), 1);
        assert_eq!(lines[0].text(), r"a; b\n");
        assert_eq!(lines[0].refusals, 3);
        assert!(state.end_interval().is_empty());
        assert!(state.next_lines.is_empty());
    }

    #[test]
    fn a_line_is_bounded_and_counts_what_it_omits() {
        let mut line = Line::default();
        for number in 0..LINE_BYTES_MAX / 64 + 7 {
            line.add(format!("{number:064}"));
        }
        assert!(line.text().ends_with("; and 7 more"));
    }
}
