//! The part of a queue's [notes](crate::Notes) that applies only to SQS requests.

use serde::{Deserialize, Serialize};

/// The field names are a stored format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SqsAnnotations {
    /// Seconds since 1970; 0 if unknown.
    pub created: u64,
    /// The same for the last change.
    pub modified: u64,
    /// `DelaySeconds`
    pub delay_s: u32,
    /// `ReceiveMessageWaitTimeSeconds`
    pub wait_s: u32,
    /// `MaximumMessageSize`
    pub bytes_max: Option<u32>,
    /// A processing timeout of 1, which is the minimum, stands for 0.
    pub zero_visibility: bool,
    /// `ContentBasedDeduplication`
    pub content_dedup: bool,
    /// Whether `DeduplicationScope` is `messageGroup`.
    pub dedup_per_group: bool,
    /// Whether `FifoThroughputLimit` is `perMessageGroupId`.
    pub throughput_per_group: bool,
    /// As the client spelled it, because Terraform polls until it reads back what it wrote.
    pub dead_letter_arn: Option<String>,
    /// `RedriveAllowPolicy`, likewise.
    pub allow_policy: Option<String>,
}

impl SqsAnnotations {
    /// Parses only this part of the notes. Returns the defaults if they have none.
    pub fn read(annotations: &[u8]) -> Self {
        #[derive(Default, Deserialize)]
        struct OnlySqs {
            sqs: SqsAnnotations,
        }
        let OnlySqs { sqs } = serde_json::from_slice(annotations).unwrap_or_default();
        sqs
    }
}
