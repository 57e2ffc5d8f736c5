//! The actions of the protocol, and how a request names one.

use http::{HeaderMap, HeaderName, Method, Uri, header};
use trellis_types::limits;

pub(crate) const TARGET_HEADER: HeaderName = HeaderName::from_static("x-amz-target");
const TARGET_PREFIX: &str = "AmazonSQS.";
/// The size limit of a send request. It is generous because escapes can multiply the size of a
/// message.
pub(crate) const SEND_REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;

macro_rules! actions {
    ($($name:ident)+) => {
        /// An action of the SQS API, or `GetCallerIdentity` of STS.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the names are those of the SQS API")]
        pub enum Action { $($name),+ }

        impl Action {
            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name)),+ }
            }

            pub(crate) fn parse(name: &str) -> Option<Self> {
                match name {
                    $(stringify!($name) => Some(Self::$name),)+
                    _ => None,
                }
            }
        }
    };
}

actions! {
    AddPermission CancelMessageMoveTask ChangeMessageVisibility ChangeMessageVisibilityBatch CreateQueue DeleteMessage
    DeleteMessageBatch DeleteQueue GetQueueAttributes GetQueueUrl ListDeadLetterSourceQueues ListMessageMoveTasks
    ListQueueTags ListQueues PurgeQueue ReceiveMessage RemovePermission SendMessage SendMessageBatch SetQueueAttributes
    StartMessageMoveTask TagQueue UntagQueue GetCallerIdentity
}

impl Action {
    pub(crate) fn of_headers(headers: &HeaderMap) -> Option<Self> {
        Self::parse(
            headers
                .get(TARGET_HEADER)?
                .to_str()
                .ok()?
                .strip_prefix(TARGET_PREFIX)?,
        )
        .filter(|action| action.service() == "sqs")
    }

    /// The name of the AWS service, as it appears in signatures.
    pub(crate) fn service(self) -> &'static str {
        match self {
            Self::GetCallerIdentity => "sts",
            _ => "sqs",
        }
    }

    pub(crate) fn is_settlement(self) -> bool {
        matches!(
            self,
            Self::DeleteMessage
                | Self::DeleteMessageBatch
                | Self::ChangeMessageVisibility
                | Self::ChangeMessageVisibilityBatch
        )
    }

    pub(crate) fn has_queue_url(self) -> bool {
        !matches!(
            self,
            Self::CreateQueue
                | Self::GetQueueUrl
                | Self::ListQueues
                | Self::GetCallerIdentity
                | Self::StartMessageMoveTask
                | Self::ListMessageMoveTasks
                | Self::CancelMessageMoveTask
        )
    }

    /// The size limit of this action's request body.
    pub(crate) fn request_bytes_max(self) -> usize {
        match self {
            Self::SendMessage | Self::SendMessageBatch => SEND_REQUEST_BYTES_MAX,
            _ => limits::API_REQUEST_BYTES_MAX,
        }
    }

    /// Whether the action scans the state or builds a large result, and so counts against the
    /// budget for reads.
    pub fn is_read(self) -> bool {
        matches!(
            self,
            Self::ListQueues
                | Self::ListDeadLetterSourceQueues
                | Self::ListQueueTags
                | Self::ListMessageMoveTasks
                | Self::PurgeQueue
        )
    }
}

/// Whether a request comes from an SQS client, in any version of the protocol.
///
/// Some SDKs send to the queue URL that the application has configured, so a request that names SQS
/// counts on any path.
pub fn is_request(method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
    let text = |name| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };
    let is_signed = text(header::AUTHORIZATION).starts_with("AWS4-")
        && ["/sqs/", "/sts/"]
            .iter()
            .any(|service| text(header::AUTHORIZATION).contains(service));
    if is_signed || text(TARGET_HEADER).starts_with(TARGET_PREFIX) {
        return true;
    }
    let path = uri.path();
    if path.starts_with("/v1/") {
        return false;
    }
    // A presigned URL of the JSON protocol has no `Action`. It must still get an SQS error, and not
    // the dashboard page.
    let has_sqs_query = (uri.query().unwrap_or_default().split('&')).any(|parameter| {
        parameter.starts_with("Action=") || parameter.starts_with("X-Amz-Algorithm=")
    });
    let is_queue_path = path
        .split('/')
        .nth(1)
        .is_some_and(|first| first == "queue" || is_account(first));
    // The content type cannot identify an unsigned form, because curl sends it by default.
    let is_from_sdk = ["aws-", "Boto"]
        .iter()
        .any(|prefix| text(header::USER_AGENT).starts_with(prefix));
    has_sqs_query
        || is_from_sdk
        || is_queue_path
        || (path == "/" && (method == Method::POST || headers.contains_key(TARGET_HEADER)))
}

fn is_account(segment: &str) -> bool {
    segment.len() == 12 && segment.bytes().all(|byte| byte.is_ascii_digit())
}
