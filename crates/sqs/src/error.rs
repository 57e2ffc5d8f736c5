//! Errors, with the types and codes that SQS clients expect.

use http::{HeaderName, StatusCode};
use serde_json::json;
use trellis_api::{Code, Problem, RawResponse};
use trellis_service::PermissionError;

use crate::response::encode;

/// Error messages are truncated to this length, because they quote the client's input, which may be
/// large.
const MESSAGE_BYTES_MAX: usize = 1_000;
const CODE_HEADER: HeaderName = HeaderName::from_static("x-amzn-query-error");

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a request or an entry of a batch failed.
#[derive(Debug)]
pub(crate) enum Error {
    Sqs(Kind, String),
    /// An error of the service layer. It is translated to an SQS error only at the end, because
    /// routing between groups depends on its code.
    Service(Problem),
}

macro_rules! kinds {
    (@code $name:ident) => { stringify!($name) };
    (@code $name:ident legacy) => { concat!("AWS.SimpleQueueService.", stringify!($name)) };
    (@code $name:ident $code:literal) => { $code };
    ($($name:ident $status:literal $(= $code:tt)?,)+) => {
        /// The type of an SQS error. Each variant has the name that appears in the response's
        /// `__type`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind { $($name),+ }

        impl Kind {
            /// Returns the type, the HTTP status, and the error code of the Query protocol, which
            /// code written for older SDKs compares.
            fn parts(self) -> (&'static str, u16, &'static str) {
                match self { $(Self::$name => (stringify!($name), $status, kinds!(@code $name $($code)?))),+ }
            }
        }
    };
}

kinds! {
    AccessDenied 403,
    BatchEntryIdsNotDistinct 400 = legacy,
    BatchRequestTooLong 400 = legacy,
    EmptyBatchRequest 400 = legacy,
    IncompleteSignature 400,
    InternalFailure 500,
    InvalidAction 400,
    InvalidAttributeName 400,
    InvalidAttributeValue 400,
    InvalidBatchEntryId 400 = legacy,
    InvalidClientTokenId 403,
    InvalidMessageContents 400,
    InvalidParameterValueException 400 = "InvalidParameterValue",
    MalformedQueryString 400,
    MessageNotInflight 400 = legacy,
    MissingAction 400,
    MissingAuthenticationToken 403,
    MissingRequiredParameterException 400 = "MissingParameter",
    QueueDeletedRecently 400 = legacy,
    QueueDoesNotExist 400 = "AWS.SimpleQueueService.NonExistentQueue",
    QueueNameExists 400 = "QueueAlreadyExists",
    ReceiptHandleIsInvalid 400,
    RequestThrottled 400,
    ResourceNotFoundException 404,
    SerializationException 400,
    ServiceUnavailable 503,
    SignatureDoesNotMatch 403,
    TooManyEntriesInBatchRequest 400 = legacy,
    UnsupportedOperation 400 = legacy,
}

impl Kind {
    pub(crate) fn error(self, message: impl Into<String>) -> Error {
        Error::Sqs(self, message.into())
    }

    pub(crate) fn code(self) -> &'static str {
        self.parts().2
    }

    pub(crate) fn is_sender_fault(self) -> bool {
        self.parts().1 < 500
    }

    fn of_problem(problem: &Problem) -> Self {
        match problem.code() {
            Code::NoToken | Code::NotAllowed => Self::AccessDenied,
            Code::QueueNotFound => Self::QueueDoesNotExist,
            Code::QueueFull | Code::OpsLimit | Code::MemoryFull => Self::RequestThrottled,
            Code::QueueClosed | Code::NotPull | Code::InUse | Code::UnsupportedEncoding => {
                Self::UnsupportedOperation
            }
            Code::Malformed | Code::TooLarge | Code::Contradiction | Code::DeadLetterLoop => {
                Self::InvalidParameterValueException
            }
            Code::Conflict
            | Code::NoMajority
            | Code::NotServing
            | Code::StorageLow
            | Code::UpgradeUnfinished => Self::ServiceUnavailable,
            _ => Self::InternalFailure,
        }
    }
}

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Kind::InvalidParameterValueException.error(message)
}

pub(crate) fn missing(parameter: &str) -> Error {
    Kind::MissingRequiredParameterException.error(format!(
        "the request must contain the parameter {parameter}"
    ))
}

impl Error {
    pub(crate) fn into_parts(self) -> (Kind, String) {
        let (kind, mut message) = match self {
            Self::Sqs(kind, message) => (kind, message),
            // The service's own message recommends `Idempotency-Key`, which SQS clients cannot
            // send.
            Self::Service(problem) if problem.code() == Code::OutcomeUnknown => (
                Kind::InternalFailure,
                "the request may have taken effect: retry it".to_owned(),
            ),
            Self::Service(problem) => (Kind::of_problem(&problem), problem.detail().to_owned()),
        };
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        (kind, message)
    }

    /// The error code, as it appears in logs.
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::Sqs(kind, _) => kind.code(),
            Self::Service(problem) => Kind::of_problem(problem).code(),
        }
    }

    /// Builds the response for the client.
    pub(crate) fn render(self) -> RawResponse {
        let (kind, message) = self.into_parts();
        let (name, status, code) = kind.parts();
        let mut response =
            encode(&json!({"__type": format!("com.amazonaws.sqs#{name}"), "message": message}));
        *response.status_mut() =
            StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let fault = if kind.is_sender_fault() {
            "Sender"
        } else {
            "Receiver"
        };
        if let Ok(value) = format!("{code};{fault}").parse() {
            response.headers_mut().insert(CODE_HEADER, value);
        }
        response
    }

    /// Builds the response for the node that received the request. A service error remains a
    /// `Problem`, which that node translates.
    pub(crate) fn into_internal_response(self) -> RawResponse {
        match self {
            Self::Service(problem) => problem.into(),
            error => error.render(),
        }
    }
}

/// The error code of a rendered response, if it has one.
pub(crate) fn code_of(response: &RawResponse) -> Option<&str> {
    response
        .headers()
        .get(CODE_HEADER)?
        .to_str()
        .ok()?
        .split(';')
        .next()
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        // A missing dead-letter queue is an invalid parameter. `QueueDoesNotExist` would refer to
        // the request's own queue.
        match (problem.code(), problem.field()) {
            (Code::QueueNotFound, Some("dead_letter_queue")) => invalid(problem.detail()),
            _ => Self::Service(problem),
        }
    }
}

impl From<PermissionError> for Error {
    fn from(denied: PermissionError) -> Self {
        Self::Service(denied.into())
    }
}
