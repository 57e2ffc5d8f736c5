//! Whether a queue is delivering, and if not, why.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether a queue or plain tube is delivering, and if not, why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueStatus {
    /// The first condition that applies.
    pub code: QueueCondition,
    /// An explanation for people. Its wording may change.
    pub detail: String,
    /// Whether messages are stuck, failing, lost or refused for a reason that an operator should
    /// look at.
    pub needs_attention: bool,
    /// The key that floods the queue, whatever `code` is. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub flooding_key: Option<String>,
}

/// The latest failed or rejected delivery of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LastFailure {
    /// The ID of the message, which may no longer exist.
    pub message_id: String,
    /// When the delivery failed.
    #[schema(format = DateTime)]
    pub at: String,
    /// Seconds since then.
    pub age_s: u64,
    /// The error on one line. Empty if the worker gave none.
    pub error: String,
}

/// The condition of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QueueCondition {
    /// It is being deleted.
    Deleting,
    /// It is paused.
    Paused,
    /// It has a webhook, and all webhooks are paused, as after a restore.
    OutgoingPaused,
    /// Its webhook is stopped until the consumer is set again.
    ReceiverStopped,
    /// Its latest webhook delivery failed.
    ReceiverFailing,
    /// It has recently discarded messages that exhausted their retries, were rejected or expired.
    Dropping,
    /// Messages are ready, and workers whose deliveries have no timeout have neither taken nor
    /// settled one for longer than the queue's timeout.
    Stalled,
    /// A noticeable share of the queue's recent jobs, or of its recent jobs with one name, has
    /// failed and is unresolved.
    FailedJobs,
    /// It is a plain tube, which cannot record failures, and a worker has reported one within the
    /// last hour.
    UnrecordedFailures,
    /// Most of the queue's recent deliveries failed, or for several minutes its workers have
    /// released jobs without finishing any.
    Failing,
    /// As many messages are in flight as `concurrency` allows.
    ConcurrencyLimited,
    /// It is at its rate limit, or its ready messages wait for the rate limits of their keys.
    RateLimited,
    /// Every ready message waits for an earlier message of its key.
    BlockedByKey,
    /// It is a dead-letter queue or has only dead letters ready, and no worker takes them. Also
    /// reported if it has recently buried messages that failed.
    HoldsDeadLetters,
    /// Messages are ready, and its workers are busy with other queues.
    WorkersBusy,
    /// Messages are ready, and its workers are connected but do not ask for them.
    WorkersInactive,
    /// Messages are ready, no worker takes them, and it is not known whether it has workers.
    WorkersUnknown,
    /// Messages are ready, and it has no workers.
    NoWorkers,
    /// The queue, or one of its keys, refuses new messages because of a limit.
    Full,
    /// It refuses new messages because of the setting `closed`.
    Closed,
    /// The queue has a `per_key` setting, but none of its last 100 messages had a key. Also
    /// reported if the key of a recent message could not be read from its body.
    MissingKeys,
    /// One key has at least 100 ready messages, and more than all others together. Another key has
    /// a ready message too.
    Flooded,
    /// At least 10 messages are ready and are not being worked off, and the longest wait exceeds a
    /// minute and is growing.
    BacklogGrowing,
    /// Messages are being delivered.
    Active,
    /// No message is ready or in flight.
    Idle,
    /// A condition that only a later release knows.
    #[serde(other)]
    Unknown,
}

impl QueueCondition {
    /// All conditions of this release.
    pub const ALL: [Self; 25] = [
        Self::Deleting,
        Self::Paused,
        Self::OutgoingPaused,
        Self::ReceiverStopped,
        Self::ReceiverFailing,
        Self::Dropping,
        Self::Stalled,
        Self::FailedJobs,
        Self::UnrecordedFailures,
        Self::Failing,
        Self::ConcurrencyLimited,
        Self::RateLimited,
        Self::BlockedByKey,
        Self::HoldsDeadLetters,
        Self::WorkersBusy,
        Self::WorkersInactive,
        Self::WorkersUnknown,
        Self::NoWorkers,
        Self::Full,
        Self::Closed,
        Self::MissingKeys,
        Self::Flooded,
        Self::BacklogGrowing,
        Self::Active,
        Self::Idle,
    ];

    /// The name in JSON and in metrics.
    pub fn name(self) -> String {
        let value = serde_json::to_value(self).unwrap_or_default();
        value.as_str().unwrap_or_default().to_owned()
    }
}

/// Reduces an error to one line, in which an HTML page is replaced by its title. The page may be
/// incomplete.
pub fn error_line(error: &str) -> String {
    let lower = error.to_ascii_lowercase();
    let starts = ["<!doctype html", "<html", "<head>"].map(|tag| lower.find(tag));
    let text = match starts.into_iter().flatten().min() {
        None => error.to_owned(),
        Some(start) => {
            let content = |tag| {
                let (_, rest) = error[start + lower[start..].find(tag)?..].split_once('>')?;
                rest.split('<')
                    .next()
                    .filter(|text| !text.trim().is_empty())
            };
            let title = content("<title").or_else(|| content("<h1"));
            format!("{}{}", &error[..start], title.unwrap_or("an HTML page"))
        }
    };
    let words = text.split(|character: char| character.is_whitespace() || character.is_control());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_becomes_one_line_without_html_pages() {
        for (error, line) in [
            ("Traceback:\n  KeyError: 'a'\n", "Traceback: KeyError: 'a'"),
            ("expected <b>, got İ", "expected <b>, got İ"),
            (
                "HTTP 502: <HTML>\r\n<head><title>Bad\nGateway</title></head><body>…",
                "HTTP 502: Bad Gateway",
            ),
            ("İ <html><h1 id=a>Not Fou", "İ Not Fou"),
            (
                "HTTP 500: <!DOCTYPE html><html><meta char",
                "HTTP 500: an HTML page",
            ),
        ] {
            assert_eq!(error_line(error), line);
        }
    }
}
