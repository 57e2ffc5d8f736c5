//! The actions of the protocol, and how a request names one.

use http::{HeaderMap, HeaderName, Method, Uri};
use trellis_types::limits;

pub(crate) const TARGET_HEADER: HeaderName = HeaderName::from_static("x-amz-target");
const TARGET_PREFIX: &str = "AmazonSQS.";
/// The size limit of a send request. It is generous because JSON escapes can triple the size of a message.
const SEND_REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;

macro_rules! actions {
    ($($name:ident)+) => {
        /// An action of the SQS API.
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
    StartMessageMoveTask TagQueue UntagQueue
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
    }

    /// The size limit of this action's request body.
    pub fn request_bytes_max(self) -> usize {
        match self {
            Self::SendMessage | Self::SendMessageBatch => SEND_REQUEST_BYTES_MAX,
            _ => limits::API_REQUEST_BYTES_MAX,
        }
    }

    /// Whether the action scans the state or builds a large result, and so counts against the budget for reads.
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
pub fn is_request(method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
    let path = uri.path().as_bytes();
    let is_queue_path = path.get(13) == Some(&b'/') && path[1..13].iter().all(u8::is_ascii_digit);
    let has_sqs_query = || {
        let mut parameters = uri.query().unwrap_or_default().split('&');
        // A presigned URL of the JSON protocol has no `Action`. It must still get an SQS error, and not the dashboard
        // page.
        parameters.any(|parameter| {
            parameter.starts_with("Action=") || parameter.starts_with("X-Amz-Algorithm=")
        })
    };
    (path == b"/" || is_queue_path)
        && (method == Method::POST || has_sqs_query() || headers.contains_key(TARGET_HEADER))
}
