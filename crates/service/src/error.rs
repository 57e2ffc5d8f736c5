//! Converts the node's errors to API errors.

use trellis_api::{Code, Problem};
use trellis_node::{CommandError, ForwardError, SubmitError};
use trellis_queue::managed::QueueError;
use trellis_types::{GroupId, limits};

/// The API error for a failed command.
pub fn command_problem(error: impl Into<CommandError>) -> Problem {
    match error.into() {
        CommandError::Refused(refusal) => refusal.into(),
        CommandError::Submit(SubmitError::Unavailable(refused)) => {
            Problem::new(Code::NotServing, refused.to_string())
        }
        CommandError::Submit(SubmitError::NoMajority) => Problem::new(
            Code::NoMajority,
            "the request had no effect: retry it on any node",
        ),
        CommandError::Submit(SubmitError::OutcomeUnknown) => Problem::new(
            Code::OutcomeUnknown,
            "the request may have taken effect: retry it on any node, with the same Idempotency-Key if it has one",
        ),
        CommandError::Draining => Problem::new(
            Code::NotServing,
            "this node refuses new messages (SIGUSR1, or the warning separate_clusters): send the message to another node",
        ),
        CommandError::Contended => Problem::new(
            Code::Conflict,
            "other requests keep changing the resource: try again",
        ),
        CommandError::UnexpectedReply => Problem::unexpected(),
    }
}

/// As [`command_problem`], for a command that writes a document.
pub(crate) fn document_problem(error: impl Into<CommandError>) -> Problem {
    match error.into() {
        CommandError::Refused(QueueError::TooMany) => {
            let detail = format!(
                "the limit of {} schedules, tokens, redrive tasks and Adf pulls has been reached: delete some schedules or tokens",
                limits::DOCUMENTS_MAX
            );
            Problem::new(Code::MemoryFull, detail)
        }
        error => command_problem(error),
    }
}

/// The API error for a queue that cannot be created, because there are `max` tubes.
pub(crate) fn tube_limit_problem(max: u64) -> Problem {
    let detail = format!(
        "the limit of {max} tubes, including queues, has been reached: empty or delete some"
    );
    Problem::new(Code::MemoryFull, detail)
}

/// The API error for a request that another group did not answer.
pub(crate) fn forward_problem(group: GroupId, error: ForwardError) -> Problem {
    match error {
        ForwardError::Unreachable => {
            let detail = format!(
                "the request belongs to shard {group}, and none of its nodes is serving requests"
            );
            Problem::new(Code::NoMajority, detail)
        }
        ForwardError::Unsupported => {
            let detail =
                format!("the request belongs to shard {group}, whose nodes run an older version");
            Problem::new(Code::UpgradeUnfinished, detail)
        }
        ForwardError::NoMemory => {
            let detail = format!(
                "the request belongs to shard {group}, which is short of memory: retry later"
            );
            Problem::new(Code::NotServing, detail)
        }
        ForwardError::OutcomeUnknown => command_problem(SubmitError::OutcomeUnknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contention_is_a_conflict_that_asks_for_a_retry() {
        let problem = command_problem(CommandError::Contended);
        assert_eq!(problem.code(), Code::Conflict);
        assert!(problem.detail().ends_with("try again"));
    }
}
