//! Predicts the accounted memory that imported queues and messages take, so that a client can check
//! beforehand whether they fit.

use trellis_types::{
    Seconds,
    limits::{IMPORT_JOBS_IN_FLIGHT_MAX, JOB_MEMORY_BYTES},
};

use super::sizes;
use crate::managed::{Attributes, QueueConfig};

/// What decides the size of a queue's messages.
#[derive(Clone, Copy, Debug)]
pub struct ImportSize {
    defers_failure_memory: bool,
}

impl ImportSize {
    /// `has_annotations` means that the queue has a consumer or SQS settings.
    pub fn new(max_retries: Option<u32>, retry_delay: Seconds, has_annotations: bool) -> Self {
        Self {
            defers_failure_memory: sizes::defers_failure_memory(
                max_retries,
                retry_delay,
                has_annotations,
            ),
        }
    }

    /// Returns the bytes of a message, with its share of the idempotency record of a full batch.
    pub fn message_bytes(self, attributes: Option<&Attributes>, has_trailer: bool) -> u64 {
        const BATCH: u64 = IMPORT_JOBS_IN_FLIGHT_MAX as u64;
        const RECORD_SHARE: u64 =
            (sizes::weight_of_record(BATCH) * JOB_MEMORY_BYTES).div_ceil(BATCH);
        let own = match attributes {
            None if self.defers_failure_memory => JOB_MEMORY_BYTES,
            None => sizes::message_bytes(),
            Some(attributes) => {
                sizes::message_bytes().saturating_add(sizes::attribute_bytes(attributes))
            }
        };
        let trailer = if has_trailer { sizes::TRAILER_BYTES } else { 0 };
        own.saturating_add(trailer).saturating_add(RECORD_SHARE)
    }

    /// Returns the bytes of a distinct key.
    pub fn key_bytes(key: &str) -> u64 {
        sizes::message_group_bytes(key)
    }

    /// Returns the bytes of an empty queue.
    pub fn queue_bytes(config: &QueueConfig) -> u64 {
        sizes::queue_bytes(&config.policy, &config.annotations)
    }
}
