//! The part of a queue's [annotations](crate::Annotations) that applies only to SQS requests.

use serde::{Deserialize, Serialize};

/// The SQS attributes of a queue that its policy cannot express. The field names are a stored
/// format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SqsAnnotations {
    /// When the queue was created, in seconds since 1970; 0 if unknown.
    pub created: u64,
    /// When the queue was last changed, in seconds since 1970.
    pub modified: u64,
    /// The SQS attribute `DelaySeconds`.
    pub delay_s: u32,
    /// The SQS attribute `ReceiveMessageWaitTimeSeconds`.
    pub wait_s: u32,
    /// The SQS attribute `MaximumMessageSize`.
    pub bytes_max: Option<u32>,
    /// Whether `VisibilityTimeout` is 0. The policy then has its minimum processing timeout of 1 s.
    pub zero_visibility: bool,
    /// The SQS attribute `ContentBasedDeduplication`.
    pub content_dedup: bool,
    /// Whether `DeduplicationScope` is `messageGroup`.
    pub dedup_per_group: bool,
    /// Whether `FifoThroughputLimit` is `perMessageGroupId`.
    pub throughput_per_group: bool,
    /// The ARN of the dead-letter queue as the client spelled it, because Terraform polls until it
    /// reads back what it wrote.
    pub dead_letter_arn: Option<String>,
    /// The SQS attribute `RedriveAllowPolicy`, with its ARNs as the client spelled them.
    pub allow_policy: Option<String>,
    /// The encryption that a client has asked for. Only the operator's encrypted volumes provide
    /// it.
    pub encryption: SqsEncryption,
}

/// The SQS attributes for server-side encryption. The field names are a stored format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SqsEncryption {
    /// The SQS attribute `SqsManagedSseEnabled`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub managed: bool,
    /// The SQS attribute `KmsMasterKeyId`. The key is never used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kms_key: Option<String>,
    /// The SQS attribute `KmsDataKeyReusePeriodSeconds`, unless it has its default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_reuse_s: Option<u32>,
}

impl SqsAnnotations {
    /// Parses only this part of a queue's annotations. Returns the defaults if they have none.
    pub fn read(annotations: &[u8]) -> Self {
        #[derive(Default, Deserialize)]
        struct OnlySqs {
            sqs: SqsAnnotations,
        }
        let OnlySqs { sqs } = serde_json::from_slice(annotations).unwrap_or_default();
        sqs
    }
}
