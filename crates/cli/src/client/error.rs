//! Errors of API requests.

use trellis_api::{Code, Problem};

use crate::exit::{Exit, Failure};

/// Why an API request failed.
#[derive(Debug)]
pub struct ClientError {
    /// `None` if there was no response, or one from something else, such as a proxy.
    pub(super) problem: Option<Problem>,
    /// The error to report if the command cannot continue.
    pub failure: Failure,
}

impl ClientError {
    /// The API's error code.
    pub fn code(&self) -> Option<Code> {
        self.problem.as_ref().map(Problem::code)
    }

    /// Whether the error has this code.
    pub fn is(&self, code: Code) -> bool {
        self.code() == Some(code)
    }

    pub(crate) fn field(&self) -> Option<&str> {
        self.problem.as_ref()?.field()
    }

    /// The selection with which to continue an unfinished request.
    pub(crate) fn selection(&self) -> Option<&str> {
        self.problem.as_ref()?.selection()
    }

    /// Whether a retry may succeed, possibly on another node.
    pub fn is_transient(&self) -> bool {
        self.failure.exit == Exit::Unreachable
            || self.is(Code::NotServing)
            || self.code().is_some_and(Code::is_unanswered)
    }

    /// Whether the request may have taken effect despite the error.
    pub fn is_uncertain(&self) -> bool {
        matches!(
            self.code(),
            None | Some(Code::OutcomeUnknown | Code::InternalError)
        )
    }

    /// The error of a write request, which says so if the write may have taken effect.
    pub fn into_write_failure(self) -> Failure {
        match self.is_uncertain() {
            true => self
                .failure
                .context("the change may or may not have been applied"),
            false => self.failure,
        }
    }
}

impl From<Problem> for ClientError {
    fn from(problem: Problem) -> Self {
        let message = match problem.code() {
            Code::QueueNotFound if problem.field() != Some("dead_letter_queue") => format!(
                "{}: create it with `trellis queues create` ({})",
                problem.reason(),
                problem.code_name()
            ),
            _ => problem.to_string(),
        };
        Self {
            problem: Some(problem),
            failure: Failure::new(Exit::Failed, message),
        }
    }
}

impl From<Failure> for ClientError {
    fn from(failure: Failure) -> Self {
        Self {
            problem: None,
            failure,
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        error.failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_queue_suggests_the_command_instead_of_the_route() {
        assert_eq!(
            ClientError::from(Problem::no_queue("a;b")).failure.message,
            "queue \"a;b\" does not exist: create it with `trellis queues create` (queue_not_found)"
        );
    }
}
