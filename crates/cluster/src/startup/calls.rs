//! Remembers the recent hellos of nodes outside this node's cluster. This module does no I/O.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use trellis_types::NodeId;

/// How long a call counts. A running node repeats it at least every two seconds.
const CALL_TTL: Duration = Duration::from_secs(5);

/// One caller is enough for any decision. The others only complete the messages.
const CALLERS_MAX: usize = 16;

/// Exceeds the longest name and address together. Anyone can send a hello.
const TEXT_BYTES_MAX: usize = 400;

#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    pub name: String,
    /// The caller's peer address. Empty until it has passed its ID check.
    pub address: String,
    /// Whether the caller's cluster is known to have a majority.
    pub has_majority: bool,
    /// The member that the caller expects. It is set only if this node had a log then, because the
    /// members also call for every empty node that is about to join them.
    pub displaced: Option<NodeId>,
}

/// The latest call of each name, with its time.
#[derive(Debug, Default)]
pub(crate) struct RecentCalls(BTreeMap<String, (Instant, Call)>);

impl RecentCalls {
    pub(crate) fn record(&mut self, call: Call, now: Instant) {
        self.0.retain(|_, (at, _)| now < *at + CALL_TTL);
        let has_room = self.0.len() < CALLERS_MAX || self.0.contains_key(&call.name);
        if has_room && call.name.len() + call.address.len() <= TEXT_BYTES_MAX {
            self.0.insert(call.name.clone(), (now, call));
        }
    }

    /// Returns the calls that still count, sorted by name.
    pub(crate) fn at(&self, now: Instant) -> Vec<Call> {
        let recent = self.0.values().filter(|(at, _)| now < *at + CALL_TTL);
        recent.map(|(_, call)| call.clone()).collect()
    }
}
