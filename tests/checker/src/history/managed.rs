//! What clients of managed queues record.

use serde::{Deserialize, Serialize};

use super::Nanos;
use crate::workload::scenario::{Action, Consumer, Scenario};

/// The managed load of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedLoad {
    /// Scenarios that run at the same time.
    pub concurrency: u32,
    /// Whether the cluster is healthy whenever no fault is recorded. Real processes on a busy machine can stall at any time.
    pub all_faults_known: bool,
}

/// One event of a scenario. A field `from` is the time at which the request was first sent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs)] // each variant describes its fields
pub enum Event {
    /// The scenario begins, while the cluster is at this feature level or above.
    Began { scenario: Box<Scenario>, level: u32 },
    /// A message is about to be sent.
    Sending { message: usize },
    /// The cluster acknowledged it.
    Sent { message: usize },
    /// Additional messages that are not in the scenario's plan. They count only towards `total-jobs`.
    Ballast { messages: u64 },
    /// A consumer received a message. Deliveries are numbered in the order of these events.
    Delivered(Delivery),
    /// The lease was extended without naming a time.
    Extended { delivery: usize, from: Nanos },
    /// The consumer is about to act.
    Handled { delivery: usize, action: Action },
    /// The cluster confirmed that the action took effect.
    Confirmed { delivery: usize },
    /// The scenario's operation was acknowledged. `moved` are the messages that it certainly moved into the main queue with
    /// one request, each with its number of attempts until then.
    Operated {
        from: Nanos,
        moved: Vec<(usize, u32)>,
    },
    /// After an attempted move, a queue that had capacity for `allowed` messages held `found`.
    Limited { allowed: u64, found: u64 },
    /// The counters of the main queue.
    Counted(Counters),
    /// The main queue was idle. These messages were left in any of the scenario's queues.
    Audited {
        counters: Counters,
        left: Vec<usize>,
    },
    /// Message history was compared with the deliveries that consumers saw. `is_short` means that the queue's limit
    /// deletes records during the scenario.
    HistoryRead {
        attempts: u64,
        gaps: Vec<String>,
        is_short: bool,
        contradiction: Option<String>,
    },
    /// A queue was deleted, and so many jobs were left under its name.
    Deleted { left: u64 },
    /// The scenario's URL schedule was asked, once, to change its URL and its body to those with this number.
    UrlChanged { change: u32, acknowledged: bool },
    /// A run of that schedule delivered this body to this URL. Afterwards the schedule had the body `stored`.
    UrlRun { body: u32, url: u32, stored: u32 },
    /// The cluster gave a response that the API does not allow here.
    Unexpected { response: String },
    /// The scenario is complete.
    Ended,
}

/// A message as a consumer received it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    /// Who received it.
    pub consumer: Consumer,
    /// The cluster granted the delivery after this time.
    pub from: Nanos,
    /// The node that granted it, if known.
    pub node: Option<String>,
    /// The id that the cluster gave the message.
    pub id: String,
    /// The body.
    pub body: String,
    /// The attempt, if the protocol reports it.
    pub attempt: Option<u32>,
    /// The failures so far, if the protocol reports them.
    pub failures: Option<u32>,
    /// The timeout that the pull asked for.
    pub timeout_s: Option<u32>,
}

/// The `totals` and the `backlog` of a queue's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // as in the HTTP API
pub struct Counters {
    pub sent: u64,
    pub moved_in: u64,
    pub done: u64,
    pub failed: u64,
    pub dropped: u64,
    pub expired: u64,
    pub deleted: u64,
    pub moved_out: u64,
    #[serde(default)]
    pub backlog: u64,
}
