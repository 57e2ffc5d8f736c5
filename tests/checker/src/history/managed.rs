//! What clients of managed queues record.

use serde::{Deserialize, Serialize};

use super::Nanos;
use crate::workload::scenario::{Action, Consumer, Scenario};

/// The parameters of a run's managed workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedLoad {
    /// The number of scenarios that run at the same time.
    pub concurrency: u32,
    /// Whether the cluster is healthy whenever no fault is recorded. That is not so for real
    /// processes, which can stall at any time on a busy machine.
    pub all_faults_known: bool,
}

/// One event of a scenario. A field named `from` holds the time at which the request was first
/// sent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs)] // each variant describes its fields
pub enum Event {
    /// The scenario begins.
    Began { scenario: Box<Scenario> },
    /// A message is about to be sent.
    Sending { message: usize },
    /// The cluster acknowledged the send.
    Sent { message: usize },
    /// Messages that are not in the scenario's plan may have been sent. They count only toward
    /// `total-jobs`.
    #[serde(rename = "ballast")]
    UnplannedSends { messages: u64 },
    /// A consumer received a message. Deliveries are numbered in the order of these events.
    Delivered(Delivery),
    /// The consumer extended its lease without specifying a duration.
    Extended { delivery: usize, from: Nanos },
    /// The consumer is about to act.
    Handled { delivery: usize, action: Action },
    /// The cluster confirmed that the consumer's action took effect.
    Confirmed { delivery: usize },
    /// The scenario's operation was acknowledged. `moved` lists the messages that it certainly
    /// moved into the main queue with one request, each with its number of attempts until then.
    Operated {
        from: Nanos,
        moved: Vec<(usize, u32)>,
    },
    /// After an attempted move, a queue that had capacity for `allowed` messages held `found`.
    Limited { allowed: u64, found: u64 },
    /// The counters of the main queue.
    Counted(Counters),
    /// The main queue was idle. `left` lists the messages that remained in any of the scenario's
    /// queues.
    Audited {
        counters: Counters,
        left: Vec<usize>,
    },
    /// Message history was compared with the deliveries that consumers saw. `is_short` means that
    /// the queue's history limit deletes records during the scenario.
    HistoryRead {
        attempts: u64,
        gaps: Vec<String>,
        is_short: bool,
        contradiction: Option<String>,
    },
    /// The operators have finished with these failed jobs. `is_atomic` means that the cluster's
    /// feature level keeps failed jobs, and resolves each together with its copy.
    FailedJobsAudited {
        jobs: Vec<FailedJob>,
        is_atomic: bool,
    },
    /// A queue was deleted, and `left` jobs remained under its name.
    Deleted { left: u64 },
    /// A client sent one request, without retries, to set the URL and the body of the scenario's
    /// schedule to version `change`.
    UrlChanged { change: u32, acknowledged: bool },
    /// A run of the schedule delivered version `body` of the body to version `url` of the URL.
    /// Afterwards the schedule had version `stored` of the body.
    UrlRun { body: u32, url: u32, stored: u32 },
    /// A daily schedule delivered `runs` messages on one day, while the nodes had different zone
    /// rules. `was_inherited` means that after its removal, a new schedule took over its queue with
    /// an undelivered message.
    DailySchedule { runs: usize, was_inherited: bool },
    /// A long poll received a message, with a lease that outlasts the run and is never settled. If
    /// another poll had received the same message, `earlier_poll` is when that one began.
    LongLease {
        attempt: u32,
        earlier_poll: Option<Nanos>,
    },
    /// A responsive cluster has shown such a lease for 15 s, but no client has received it. Its
    /// poll was sent to `node` at `polled_at`, and its message at `sent_at`.
    Stranded {
        node: String,
        polled_at: Nanos,
        sent_at: Nanos,
    },
    /// The cluster gave a response that the API does not allow here.
    Unexpected { response: String },
    /// The scenario is complete.
    Ended,
}

/// A message as a consumer received it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    /// The kind of consumer that received the message.
    pub consumer: Consumer,
    /// The cluster granted the delivery after this time.
    pub from: Nanos,
    /// The node that granted the delivery, if known.
    pub node: Option<String>,
    /// The ID that the cluster gave the message.
    pub id: String,
    pub body: String,
    /// The attempt number, if the protocol reports it.
    pub attempt: Option<u32>,
    /// The message's number of failures so far, if the protocol reports it.
    pub failures: Option<u32>,
    /// The lease duration in seconds, if the pull requested one.
    pub timeout_s: Option<u32>,
}

/// The `totals` and the `backlog` of a queue's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // the fields follow the HTTP API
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

/// What operators did with a job whose failure report was acknowledged, and what became of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedJob {
    pub id: String,
    /// Whether a request to retry it has succeeded.
    pub was_retried: bool,
    /// Whether a request to dismiss it has succeeded.
    pub was_dismissed: bool,
    /// The number of responses that claimed to have dismissed it.
    pub dismissals: u64,
    /// The number of its copies in the queue.
    pub copies: u64,
    /// Whether the queue still lists it as a failed job.
    pub is_unresolved: bool,
}
