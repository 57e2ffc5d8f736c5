//! Message IDs, sequence numbers and receipt handles. They are derived from the job ID instead of
//! being stored, so any node of the group can create and check them.

use crc32c::{crc32c, crc32c_append};
use trellis_api::fields::{LeaseId, message_uuid};
use trellis_service::{LocalQueues, hash};
use trellis_types::{JobId, TubeName};

use crate::error::{Kind, Result, invalid};

/// Creates and parses the identifiers of one group. They depend on its cluster ID, which a restore
/// changes, so old receipt handles cannot settle the messages of a restored cluster.
#[derive(Clone, Copy)]
pub(super) struct IdCodec {
    cluster_hash: u64,
}

impl IdCodec {
    pub(super) fn new(local: &LocalQueues) -> Result<Self> {
        let cluster_id = local.node()?.cluster().cluster_id().unwrap_or_default();
        Ok(Self {
            cluster_hash: hash("sqs", cluster_id.as_bytes())[0],
        })
    }

    pub(super) fn message_id(self, job: JobId) -> String {
        message_uuid(self.cluster_hash, job)
    }

    pub(super) fn receipt_handle(self, queue: &TubeName, lease: LeaseId) -> String {
        let mut checksum = crc32c(queue.as_str().as_bytes());
        for word in [self.cluster_hash, lease.job.0, lease.attempt.into()] {
            checksum = crc32c_append(checksum, &word.to_le_bytes());
        }
        format!("{}-{}-{checksum:08x}", lease.job, lease.attempt)
    }

    pub(super) fn parse_receipt_handle(self, queue: &TubeName, handle: &str) -> Result<LeaseId> {
        let lease = LeaseId::from_receipt_handle(handle)
            .filter(|lease| self.receipt_handle(queue, *lease) == handle);
        lease.ok_or_else(|| {
            Kind::ReceiptHandleIsInvalid.error(format!(
                "{handle:?} is not a receipt handle of the queue {queue}"
            ))
        })
    }
}

/// Formats a FIFO sequence number. It has twenty digits, as on AWS, so it also sorts correctly as
/// text.
pub(super) fn sequence_number(job: JobId) -> String {
    format!("1{:019}", job.0)
}

/// Checks a message group ID, deduplication ID or receive attempt ID.
pub(super) fn check_token(parameter: &str, token: &str) -> Result<()> {
    if (1..=128).contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        Ok(())
    } else {
        Err(invalid(format!(
            "{parameter} must have 1 to 128 ASCII letters, digits or punctuation marks"
        )))
    }
}
