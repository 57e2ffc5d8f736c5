//! Errors in the format of RFC 9457.

use std::fmt;

use http::StatusCode;
use serde::{Deserialize, Serialize};
use trellis_queue::managed::QueueError;
use trellis_types::shell_word;
use utoipa::ToSchema;

use crate::phrases;

/// The reason of `queue_not_found` if the state machine reports it, which does not name the queue.
const UNNAMED_QUEUE: &str = "the queue does not exist";

/// Why a request failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Problem(Box<ProblemBody>);

/// An error, sent as `application/problem+json`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Problem)]
pub(crate) struct ProblemBody {
    /// The documentation of this error code.
    #[serde(rename = "type")]
    #[schema(format = "uri-reference")]
    page: String,
    /// A summary that is the same for all errors with this code.
    title: String,
    /// The HTTP status code.
    status: u16,
    /// What is wrong with this request, and how to correct it.
    detail: String,
    /// A stable identifier for programs.
    code: Code,
    /// The invalid field, parameter or header, or the setting that has refused the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    field: Option<String>,
    /// Seconds to wait before retrying.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    retry_after_s: Option<u64>,
    /// Repeat the request with this `selection` to continue it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    selection: Option<String>,
}

/// Error codes. `/docs/errors/api.md` explains each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[expect(missing_docs, reason = "docs/errors/api.md documents each code")]
#[serde(rename_all = "snake_case")]
pub enum Code {
    Malformed,
    NoToken,
    NotAllowed,
    RouteNotFound,
    MethodNotAllowed,
    QueueNotFound,
    MessageNotFound,
    TokenNotFound,
    ScheduleNotFound,
    Conflict,
    NotEmpty,
    InUse,
    QueueClosed,
    NotPull,
    NotKept,
    ConversionLimit,
    TooLarge,
    BatchTooLarge,
    UnsupportedEncoding,
    Contradiction,
    DeadLetterLoop,
    AddressRefused,
    BadSchedule,
    KeyReused,
    SelectionNeeded,
    QueueFull,
    OpsLimit,
    MemoryFull,
    NotServing,
    UpgradeUnfinished,
    StorageLow,
    NoMajority,
    OutcomeUnknown,
    InternalError,
    /// A code of a newer release. Servers never send it.
    #[serde(other, skip_serializing)]
    Unknown,
}

impl Code {
    const fn status_and_title(self) -> (StatusCode, &'static str) {
        match self {
            Self::Malformed => (StatusCode::BAD_REQUEST, "Invalid request"),
            Self::NoToken => (StatusCode::UNAUTHORIZED, "Authentication required"),
            Self::NotAllowed => (StatusCode::FORBIDDEN, "Permission denied"),
            Self::RouteNotFound => (StatusCode::NOT_FOUND, "Endpoint not found"),
            Self::MethodNotAllowed => (StatusCode::METHOD_NOT_ALLOWED, "Method not allowed"),
            Self::QueueNotFound => (StatusCode::NOT_FOUND, "Queue not found"),
            Self::MessageNotFound => (StatusCode::NOT_FOUND, "Message not found"),
            Self::TokenNotFound => (StatusCode::NOT_FOUND, "Token not found"),
            Self::ScheduleNotFound => (StatusCode::NOT_FOUND, "Schedule not found"),
            Self::Conflict => (StatusCode::CONFLICT, "Version conflict"),
            Self::NotEmpty => (StatusCode::CONFLICT, "Queue is not empty"),
            Self::InUse => (StatusCode::CONFLICT, "Queue is in use"),
            Self::QueueClosed => (StatusCode::CONFLICT, "Queue is closed"),
            Self::NotPull => (StatusCode::CONFLICT, "Queue has another type of consumer"),
            Self::NotKept => (StatusCode::CONFLICT, "Message is not in history"),
            Self::ConversionLimit => (StatusCode::CONFLICT, "Too many queues to convert a tube"),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "Content too large"),
            Self::BatchTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "Batch too large"),
            Self::UnsupportedEncoding => (
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "Unsupported content encoding",
            ),
            Self::Contradiction => (
                StatusCode::UNPROCESSABLE_ENTITY,
                "Conflicting or missing fields",
            ),
            Self::DeadLetterLoop => (StatusCode::UNPROCESSABLE_ENTITY, "Dead-letter queue loop"),
            Self::AddressRefused => (StatusCode::UNPROCESSABLE_ENTITY, "URL not allowed"),
            Self::BadSchedule => (StatusCode::UNPROCESSABLE_ENTITY, "Invalid schedule"),
            Self::KeyReused => (
                StatusCode::UNPROCESSABLE_ENTITY,
                "Idempotency-Key already used for a different request",
            ),
            Self::SelectionNeeded => (StatusCode::UNPROCESSABLE_ENTITY, "Selection required"),
            Self::QueueFull => (StatusCode::TOO_MANY_REQUESTS, "Queue is full"),
            Self::OpsLimit => (
                StatusCode::TOO_MANY_REQUESTS,
                "Daily operation quota exceeded",
            ),
            Self::MemoryFull => (StatusCode::TOO_MANY_REQUESTS, "Cluster is low on memory"),
            Self::NotServing => (
                StatusCode::SERVICE_UNAVAILABLE,
                "Node is not serving requests",
            ),
            Self::UpgradeUnfinished => (
                StatusCode::SERVICE_UNAVAILABLE,
                "Cluster upgrade is not finished",
            ),
            Self::StorageLow => (
                StatusCode::SERVICE_UNAVAILABLE,
                "Cluster is out of capacity",
            ),
            Self::NoMajority => (
                StatusCode::SERVICE_UNAVAILABLE,
                "No majority of nodes is reachable",
            ),
            Self::OutcomeUnknown => (StatusCode::SERVICE_UNAVAILABLE, "Outcome unknown"),
            Self::InternalError | Self::Unknown => {
                (StatusCode::INTERNAL_SERVER_ERROR, "Internal error")
            }
        }
    }

    /// The code as it appears in JSON.
    pub fn name(self) -> String {
        let text = serde_json::to_value(self).unwrap_or_default();
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Whether the cluster gave no result, for lack of a majority or with an unknown outcome. A
    /// retry may succeed.
    pub fn is_cluster_unavailable(self) -> bool {
        matches!(self, Self::NoMajority | Self::OutcomeUnknown)
    }

    const fn retry_after_s(self) -> Option<u64> {
        match self {
            Self::QueueFull | Self::StorageLow | Self::MemoryFull => Some(5),
            Self::UpgradeUnfinished => Some(30),
            Self::OpsLimit => Some(3_600),
            Self::NotServing | Self::NoMajority | Self::OutcomeUnknown => Some(1),
            _ => None,
        }
    }
}

impl Problem {
    /// Creates a problem whose `detail` explains what is wrong with this request.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        let (status, title) = code.status_and_title();
        Self(Box::new(ProblemBody {
            page: format!("/docs/errors/api.md#{}", code.name()),
            title: title.to_owned(),
            status: status.as_u16(),
            detail: detail.into(),
            code,
            field: None,
            retry_after_s: code.retry_after_s(),
            selection: None,
        }))
    }

    /// The problem for an invalid value of `field`.
    pub fn malformed(field: &str, detail: impl Into<String>) -> Self {
        Self::new(Code::Malformed, detail).with_field(field)
    }

    /// The problem for a field that conflicts with other fields, or that they require.
    pub fn contradiction(field: &str, detail: &str) -> Self {
        Self::new(Code::Contradiction, detail).with_field(field)
    }

    /// The problem for a queue that does not exist.
    pub fn no_queue(name: &str) -> Self {
        Self::new(
            Code::QueueNotFound,
            format!("queue {name:?} does not exist"),
        )
    }

    /// Returns the name of the queue if the problem is that it does not exist, so that a client can
    /// add advice that suits its users. The name is empty if the server has not given it.
    pub fn missing_queue(&self) -> Option<&str> {
        match self.detail() {
            _ if self.code() != Code::QueueNotFound => None,
            UNNAMED_QUEUE => Some(""),
            reason => {
                let (name, _) = reason
                    .strip_prefix("queue \"")?
                    .split_once("\" does not exist")?;
                Some(name)
            }
        }
    }

    /// The problem for a request that needs a queue, but names a plain tube.
    pub fn plain_tube(name: &str) -> Self {
        let detail = format!(
            "{name} is a plain tube, and this needs a queue: `trellis tubes convert {word}` makes it one without \
             changing how its jobs are delivered",
            word = shell_word(name)
        );
        Self::new(Code::QueueNotFound, detail)
    }

    /// The problem for a path that matches no route.
    pub fn no_route(path: &str) -> Self {
        // A client whose URL template has an empty variable at the end sends such a path.
        let detail = if path.ends_with('/') {
            "the path ends with a slash: add the missing name or remove the slash"
        } else {
            &format!("{} lists all endpoints", phrases::OPENAPI_PATH)
        };
        Self::new(Code::RouteNotFound, detail)
    }

    /// The problem for an internal result that should be impossible.
    pub fn unexpected() -> Self {
        let detail = "unexpected response from the node; please report this bug";
        Self::new(Code::InternalError, detail)
    }

    /// Names the queue if the problem says only that one does not exist, and `name` is not empty.
    pub fn with_queue_name(self, name: &str) -> Self {
        if self.detail() == UNNAMED_QUEUE && self.field().is_none() && !name.is_empty() {
            Self::no_queue(name)
        } else {
            self
        }
    }

    /// Appends a clause to the detail.
    pub fn with_remark(mut self, remark: &str) -> Self {
        self.0.detail = format!("{}; {remark}", self.0.detail);
        self
    }

    /// Names the invalid field.
    pub fn with_field(mut self, field: &str) -> Self {
        self.0.field = Some(field.to_owned());
        self
    }

    /// Starts the detail with the path of the nested object that it is about, such as
    /// `messages[3]`.
    pub fn with_path(mut self, path: &str) -> Self {
        self.0.detail = format!("{path}: {}", self.0.detail);
        self
    }

    /// Adds the selection with which the client continues an unfinished operation.
    pub fn with_selection(mut self, selection: String) -> Self {
        self.0.selection = Some(selection);
        self
    }

    /// The problem for a request body of more than `max` bytes.
    pub fn request_exceeds(max: usize) -> Self {
        Self::new(
            Code::TooLarge,
            format!("the request exceeds the limit of {max} bytes"),
        )
    }

    /// The HTTP status.
    pub fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// The invalid field.
    pub fn field(&self) -> Option<&str> {
        self.0.field.as_deref()
    }

    /// The selection with which the client continues an unfinished operation, if there is one.
    pub fn selection(&self) -> Option<&str> {
        self.0.selection.as_deref()
    }

    /// Seconds to wait before retrying.
    pub fn retry_after_s(&self) -> Option<u64> {
        self.0.retry_after_s
    }

    /// The name of the code, taken from the documentation link. This also works for a newer
    /// release's code, which parses as [`Code::Unknown`].
    pub fn code_name(&self) -> &str {
        self.0.page.rsplit('#').next().unwrap_or_default()
    }

    /// The error code.
    pub fn code(&self) -> Code {
        self.0.code
    }

    /// The explanation for people.
    pub fn detail(&self) -> &str {
        &self.0.detail
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.detail(), self.code_name())
    }
}

impl std::error::Error for Problem {}

impl From<QueueError> for Problem {
    fn from(error: QueueError) -> Self {
        let (code, detail) = match error {
            QueueError::NoQueue => (Code::QueueNotFound, UNNAMED_QUEUE),
            QueueError::Conflict(0) => (Code::Conflict, "the resource does not exist"),
            QueueError::Conflict(version) => {
                let detail = format!(
                    "the resource already exists with version {version}: read it again before changing it"
                );
                return Self::new(Code::Conflict, detail);
            }
            QueueError::NoDeadLetterQueue => {
                let detail = "the dead-letter queue does not exist, or is a plain tube: create or convert it first";
                return Self::new(Code::QueueNotFound, detail).with_field("dead_letter_queue");
            }
            QueueError::DeadLetterLoop => {
                let detail = "the dead-letter queues would form a loop";
                return Self::new(Code::DeadLetterLoop, detail).with_field("dead_letter_queue");
            }
            QueueError::NotEmpty => (
                Code::NotEmpty,
                "the queue is not empty: delete its messages first, or select them all for the deletion",
            ),
            QueueError::InUse => (
                Code::InUse,
                "the queue is the dead-letter queue of another queue: change that setting first",
            ),
            QueueError::Deleting => (Code::QueueClosed, "the queue is being deleted"),
            // The state machine also refuses tubes and documents with this error. The code that
            // submits those commands names their limits.
            QueueError::TooMany => {
                let detail = format!(
                    "the limit of {} managed queues has been reached: delete some",
                    trellis_types::limits::QUEUES_MAX
                );
                return Self::new(Code::MemoryFull, detail);
            }
            QueueError::KeyWouldBeLost => (
                Code::Contradiction,
                "a plain tube cannot keep the messages' keys: first run `trellis tubes convert` for the target",
            ),
            QueueError::KeyFull => {
                let limit = phrases::KEY_LIMIT;
                let detail = format!("the message's key has as many messages as {limit} allows");
                return Self::new(Code::QueueFull, detail).with_field(limit);
            }
            QueueError::QueueFull => (
                Code::QueueFull,
                "the queue has reached max_messages or max_bytes, or the cluster's default_max_messages",
            ),
            QueueError::Closed => (
                Code::QueueClosed,
                "the queue does not accept messages (`closed`)",
            ),
            QueueError::OperationsLimit => (
                Code::OpsLimit,
                "the ops_per_day quota is exhausted; sends are refused until tomorrow, and other operations continue",
            ),
            QueueError::MemoryFull => (
                Code::MemoryFull,
                "the cluster's memory is full: process or delete messages, or give the nodes more memory",
            ),
            QueueError::StorageLow => (
                Code::StorageLow,
                "disk space or memory is exhausted (`trellis status` says which): process or delete messages, or add capacity",
            ),
            QueueError::WrongGroup => (
                Code::QueueNotFound,
                "the queue's name is being assigned to another shard (see `trellis group list`): try again",
            ),
            QueueError::Resolved => (
                Code::Conflict,
                "the failed job has been retried, dismissed or superseded meanwhile, so no copy was sent",
            ),
            QueueError::StaleCheck => (
                Code::NoMajority,
                "the cluster was too slow, so no copy was sent: try again",
            ),
            QueueError::KeyReused => (
                Code::KeyReused,
                "the key was used for a different request: use a new key for each distinct request",
            ),
        };
        Self::new(code, detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_queue_is_recognized_without_advice_for_one_interface() {
        for (problem, name) in [
            (Problem::no_queue("a;b"), Some("a;b")),
            (QueueError::NoQueue.into(), Some("")),
            (QueueError::NoDeadLetterQueue.into(), None),
            (QueueError::WrongGroup.into(), None),
            (Problem::plain_tube("a"), None),
        ] {
            assert_eq!(problem.missing_queue(), name, "{problem}");
            assert!(!problem.detail().contains("/v1/"));
        }
    }

    #[test]
    fn codes_and_fields_of_newer_releases_are_accepted() {
        let json = r#"{"type": "/docs/errors/api.md#novel", "title": "", "status": 409, "detail": "no", "code": "novel", "x": 1}"#;
        let problem: Problem = serde_json::from_str(json).expect("a problem");
        assert_eq!(
            (problem.code(), problem.status()),
            (Code::Unknown, StatusCode::CONFLICT)
        );
        assert_eq!(problem.to_string(), "no (novel)");
    }
}
