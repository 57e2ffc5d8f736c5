//! Converts the node's errors to API errors.

use trellis_api::{Code, Problem};
use trellis_node::{CommandError, ForwardError, Unanswered};
use trellis_types::GroupId;

/// The API error for a failed command.
pub fn command_problem(error: impl Into<CommandError>) -> Problem {
    match error.into() {
        CommandError::Refused(refusal) => refusal.into(),
        CommandError::Unanswered(Unanswered::Refused(refused)) => {
            Problem::new(Code::NotServing, refused.to_string())
        }
        CommandError::Unanswered(Unanswered::NoMajority) => Problem::new(
            Code::NoMajority,
            "the request had no effect: retry it on any node",
        ),
        CommandError::Unanswered(Unanswered::Unknown) => Problem::new(
            Code::OutcomeUnknown,
            "the request may have taken effect: retry it on any node, with the same Idempotency-Key if it has one",
        ),
        CommandError::FeatureLevel(refused) if refused.again => {
            Problem::new(Code::NoMajority, refused.why)
        }
        CommandError::FeatureLevel(refused) => Problem::new(Code::UpgradeUnfinished, refused.why),
        CommandError::Draining => Problem::new(
            Code::NotServing,
            "this node refuses new messages (SIGUSR1): send the message to another node",
        ),
        CommandError::UnexpectedReply => Problem::unexpected(),
    }
}

/// The API error for a request that another group did not answer.
pub(crate) fn forward_problem(group: GroupId, error: ForwardError) -> Problem {
    match error {
        ForwardError::Unreached => {
            let detail = format!(
                "the request belongs to group {group}, and none of its nodes is serving requests"
            );
            Problem::new(Code::NoMajority, detail)
        }
        ForwardError::Older => {
            let detail =
                format!("the request belongs to group {group}, whose nodes run an older version");
            Problem::new(Code::UpgradeUnfinished, detail)
        }
        ForwardError::Unknown => command_problem(Unanswered::Unknown),
    }
}
