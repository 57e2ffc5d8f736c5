//! The events of a run with clock faults.
//!
//! *True time* is the time on the recording clock plus all time that the run has skipped. The test
//! records what it does to the clocks, so the checker never takes true time from a node.

use serde::{Deserialize, Serialize};

use super::Nanos;

/// What the test did to the clocks, or what a client observed. An event with the field `from`
/// covers the interval from then until its record. The events must be recorded in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClockEvent {
    /// The first event. All wall clocks are right.
    Began(ClockSetup),
    /// A node's wall clock was set forward, or back if `ms` is negative.
    Stepped { node: String, ms: i64 },
    /// True time and all wall clocks advanced at once, while all nodes were down or suspended.
    Skipped { ms: u64 },
    /// The monotonic clocks of some hosts stood still.
    Suspended { from: Nanos },
    /// A job or message was acknowledged, and its timer started.
    TimerSet {
        from: Nanos,
        id: String,
        kind: TimerKind,
        duration_ms: u64,
    },
    /// A job was still delayed.
    DelayRead {
        from: Nanos,
        id: String,
        left_ms: u64,
    },
    /// A job was no longer delayed, or a message was gone.
    TimerEnded { id: String },
    /// A node showed this date for a message that was sent after `from`.
    DateRead {
        from: Nanos,
        node: String,
        unix_ms: i64,
    },
}

/// The parameters of a run with clock faults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockSetup {
    /// The names of the voters.
    pub members: Vec<String>,
    /// The most by which a restart of all nodes may advance timers.
    pub downtime_max_ms: u64,
    /// The true date, in milliseconds since 1970.
    pub unix_ms: i64,
}

/// What ends when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TimerKind {
    Delay,
    Retention,
}
