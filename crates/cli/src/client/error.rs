//! Errors of API requests.

use serde_json::Value;
use trellis_api::{Code, Problem, fields::is_job_reference};
use trellis_types::shell_word;

use super::transport::Reply;
use crate::exit::{Exit, Failure};

/// Why an API request failed.
#[derive(Debug)]
pub struct ClientError {
    /// The API's error. It is `None` if there was no response, or one from something else, such as
    /// a proxy.
    problem: Option<Problem>,
    /// Whether the response was a 5xx, 408 or 429 without the API's error format, as from a proxy
    /// that cannot reach a node.
    is_proxy_error: bool,
    /// The error to report if the command cannot continue.
    pub failure: Failure,
}

impl ClientError {
    /// The API's error code.
    pub fn code(&self) -> Option<Code> {
        self.problem.as_ref().map(Problem::code)
    }

    /// Whether the error has this code.
    pub fn has_code(&self, code: Code) -> bool {
        self.code() == Some(code)
    }

    pub fn field(&self) -> Option<&str> {
        self.problem.as_ref()?.field()
    }

    /// The selection with which to continue an unfinished request.
    pub(crate) fn selection(&self) -> Option<&str> {
        self.problem.as_ref()?.selection()
    }

    /// If a queue does not exist and `find` returns a similar name, suggests that name instead of
    /// creating the queue.
    pub(super) fn with_near_name(mut self, find: impl FnOnce(&str) -> Option<String>) -> Self {
        if let Some(problem) = &self.problem
            && let Some(near) = missing_name(problem).and_then(find)
        {
            let advice = format!("did you mean {}?", shell_word(&near));
            self.failure.message = with_advice(problem, &advice);
        }
        self
    }

    /// Whether a retry may succeed, possibly on another node.
    pub fn is_transient(&self) -> bool {
        self.failure.exit == Exit::Unreachable
            || self.is_proxy_error
            || self.has_code(Code::NotServing)
            || self.code().is_some_and(Code::is_cluster_unavailable)
    }

    /// Whether the request may have taken effect despite the error.
    pub fn is_uncertain(&self) -> bool {
        matches!(
            self.code(),
            None | Some(Code::OutcomeUnknown | Code::InternalError)
        )
    }

    /// Converts the error of a write request, and adds a warning to the message if the write may
    /// have taken effect.
    pub fn into_write_failure(self) -> Failure {
        if self.is_uncertain() {
            self.failure
                .context("the change may or may not have been applied")
        } else {
            self.failure
        }
    }
}

/// As [`Problem::missing_queue`], but `None` for a dead-letter queue, which has its own advice.
fn missing_name(problem: &Problem) -> Option<&str> {
    match problem.field() {
        Some("dead_letter_queue") => None,
        _ => problem.missing_queue(),
    }
}

fn with_advice(problem: &Problem, advice: &str) -> String {
    format!("{}: {advice} ({})", problem.detail(), problem.code_name())
}

impl From<Problem> for ClientError {
    fn from(problem: Problem) -> Self {
        let message = match missing_name(&problem) {
            Some(name) if is_job_reference(name) => with_advice(
                &problem,
                "for a job, put its queue or '*' first, or use `trellis queues show`",
            ),
            // With its defaults, `queues create` would bury a job that is released four times.
            Some(name) => {
                let name = shell_word(if name.is_empty() { "NAME" } else { name });
                let advice =
                    format!("`trellis tubes convert {name}` creates it without a retry limit");
                with_advice(&problem, &advice)
            }
            None => problem.to_string(),
        };
        Self {
            problem: Some(problem),
            is_proxy_error: false,
            failure: Failure::new(Exit::Failed, message),
        }
    }
}

impl From<Reply> for ClientError {
    fn from(Reply { url, status, text }: Reply) -> Self {
        if let Ok(problem) = serde_json::from_str::<Problem>(&text) {
            return problem.into();
        }
        let is_proxy_error = status.is_server_error() || matches!(status.as_u16(), 408 | 429);
        let body: Value = serde_json::from_str(&text).unwrap_or_default();
        let cause = match body["error"].as_str() {
            // The admin port uses this format, as does a TLS port that receives plain HTTP.
            Some(error) => format!(": {} (--api)", error.replace(char::is_control, " ")),
            None if is_proxy_error => ", probably from a proxy".to_owned(),
            None => " and does not appear to be the Trellis HTTP API (--api)".to_owned(),
        };
        let message = format!("{url} responded with {status}{cause}");
        Self {
            problem: None,
            is_proxy_error,
            failure: Failure::new(Exit::Failed, message),
        }
    }
}

impl From<Failure> for ClientError {
    fn from(failure: Failure) -> Self {
        Self {
            problem: None,
            is_proxy_error: false,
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
    use ureq::http::StatusCode;

    use super::*;

    #[test]
    fn responses_from_outside_the_api_are_explained() {
        let error = |status, text: &str| {
            ClientError::from(Reply {
                url: "http://node".to_owned(),
                status: StatusCode::from_u16(status).expect("a status"),
                text: text.to_owned(),
            })
        };
        let proxy = error(502, "<h1>no backend</h1>");
        assert!(proxy.is_transient() && proxy.is_uncertain());
        let tls = error(400, r#"{"error": "use https://"}"#);
        assert!(!tls.is_transient() && tls.failure.message.contains("use https://"));
    }

    #[test]
    fn a_missing_queue_suggests_the_command_instead_of_the_route() {
        assert_eq!(
            ClientError::from(Problem::no_queue("a;b")).failure.message,
            "queue \"a;b\" does not exist: `trellis tubes convert 'a;b'` creates it without a retry limit (queue_not_found)"
        );
    }
}
