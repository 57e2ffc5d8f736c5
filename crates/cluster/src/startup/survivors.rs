//! The members of an existing cluster that have recently looked for this empty node's name.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// How long a hello counts. Members repeat theirs at least every two seconds, so the entries expire
/// only when the operator has stopped them for a fresh start.
const HELLO_TTL: Duration = Duration::from_secs(5);

/// One name is enough to prevent a second cluster. The others only complete the message.
const NAMES_MAX: usize = 16;

/// The time of each caller's latest hello, by its name.
#[derive(Debug, Default)]
pub(crate) struct Survivors(BTreeMap<String, Instant>);

impl Survivors {
    pub(crate) fn record(&mut self, name: &str, now: Instant) {
        self.0.retain(|_, at| now < *at + HELLO_TTL);
        if self.0.len() < NAMES_MAX || self.0.contains_key(name) {
            self.0.insert(name.to_owned(), now);
        }
    }

    /// Returns the sorted names of the callers whose hellos still count.
    pub(crate) fn names(&self, now: Instant) -> Vec<String> {
        let recent = self.0.iter().filter(|(_, at)| now < **at + HELLO_TTL);
        recent.map(|(name, _)| name.clone()).collect()
    }
}
