//! The settings that make a queue behave as SQS clients expect, whichever interface creates it.

use trellis_queue::managed::{ExhaustedAction, PerKeyPolicy, Policy};
use trellis_types::{Seconds, TubeName};

use crate::{error::Problem, patch::patch};

/// The end of the name of a FIFO queue.
pub const FIFO_SUFFIX: &str = ".fifo";
/// The lower limit of `MaximumMessageSize`.
pub const MESSAGE_BYTES_MIN: u32 = 1_024;
/// The upper limit and default of `MaximumMessageSize`.
pub const MESSAGE_BYTES_MAX: u32 = 1024 * 1024;
/// The limit of `DelaySeconds`.
pub const DELAY_SECONDS_MAX: u32 = 900;
/// The limit of `ReceiveMessageWaitTimeSeconds`.
pub const WAIT_SECONDS_MAX: u32 = 20;
/// The limit of `VisibilityTimeout`.
pub const VISIBILITY_SECONDS_MAX: u32 = 12 * 3_600;
/// The lower limit of `MessageRetentionPeriod`.
pub const RETENTION_SECONDS_MIN: u32 = 60;
/// The upper limit of `MessageRetentionPeriod`.
pub const RETENTION_SECONDS_MAX: u32 = 14 * 86_400;
/// The default of `maxReceiveCount` in a `RedrivePolicy`.
pub const RECEIVE_COUNT_DEFAULT: u32 = 10;
/// The limit of `maxReceiveCount`.
pub const RECEIVE_COUNT_MAX: u32 = 1_000;
/// The values of the SQS attribute `DeduplicationScope`, indexed by the boolean setting
/// `dedup_per_group`.
pub const DEDUP_SCOPES: [&str; 2] = ["queue", "messageGroup"];
/// The values of the SQS attribute `FifoThroughputLimit`, indexed by the boolean setting
/// `throughput_per_group`.
pub const THROUGHPUT_LIMITS: [&str; 2] = ["perQueue", "perMessageGroupId"];
const RETENTION_DEFAULT: Seconds = Seconds(4 * 86_400);

patch! {
    /// The settings that apply only to SQS requests. In a change, omitted ones keep their value.
    #[derive(Copy)]
    pub struct SqsSettings {
        /// `DelaySeconds`. Default: 0.
        delay_s: u32 = 0..=DELAY_SECONDS_MAX.into(),
        /// `ReceiveMessageWaitTimeSeconds`. Default: 0.
        wait_s: u32 = 0..=WAIT_SECONDS_MAX.into(),
        /// `MaximumMessageSize`. Default: 1048576.
        max_message_bytes: u32 = MESSAGE_BYTES_MIN.into()..=MESSAGE_BYTES_MAX.into(),
        /// Whether a `processing_timeout_s` of 1 stands for a `VisibilityTimeout` of 0.
        zero_visibility: bool,
        /// `ContentBasedDeduplication`, in a FIFO queue.
        content_dedup: bool,
        /// Whether `DeduplicationScope` is `messageGroup`, in a FIFO queue.
        dedup_per_group: bool,
        /// Whether `FifoThroughputLimit` is `perMessageGroupId`, in a FIFO queue. It requires
        /// `dedup_per_group`.
        throughput_per_group: bool,
    }
}

/// Whether SQS clients treat a queue with this name as a FIFO queue.
pub fn has_fifo_name(name: &TubeName) -> bool {
    name.as_str().ends_with(FIFO_SUFFIX)
}

/// The policy of a new SQS queue. A tube that already has jobs gets no retention, because the
/// default one would discard its old jobs.
pub fn default_policy(name: &TubeName, has_jobs: bool) -> Policy {
    let policy = Policy {
        retention: (!has_jobs).then_some(RETENTION_DEFAULT),
        ..Policy::default()
    };
    converted_policy(name, policy, false)
}

/// Adapts an existing policy to SQS: no retry delay, fair keys, and ordered keys for a FIFO name.
/// Retries are unlimited unless there is a dead-letter queue, and `exhausted` becomes `Bury`. The
/// other limits, the retention and the dead-letter queue are kept.
pub fn converted_policy(name: &TubeName, policy: Policy, has_dead_letter_queue: bool) -> Policy {
    Policy {
        max_retries: policy.max_retries.filter(|_| has_dead_letter_queue),
        retry_delay: Seconds(0),
        exhausted: Some(ExhaustedAction::Bury),
        per_key: PerKeyPolicy {
            ordered: policy.per_key.ordered || has_fifo_name(name),
            fair: true,
            ..policy.per_key
        },
        ..policy
    }
}

/// Describes how the queue would drop or reorder messages without any SQS attribute showing it.
/// Returns `None` if it would not.
pub fn mismatch(name: &TubeName, policy: &Policy) -> Option<&'static str> {
    if policy.drops_exhausted() {
        Some("drops messages that exhaust their retries")
    } else if has_fifo_name(name) && !policy.per_key.ordered {
        Some("does not keep the order of message groups")
    } else {
        None
    }
}
