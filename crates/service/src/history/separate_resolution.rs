//! Below feature level 9, a send resolves no failed job, so a second command must do that.
//!
//! If the node fails between the two, the next retry or review finds the copy by its label
//! `resent_from`. Concurrent retries of a job share an idempotency key, so they send one copy.

use trellis_queue::{
    Feature,
    managed::{Disposition, FailureResolution, IdempotencyKey, Message, Settlement},
};
use trellis_types::{JobId, TubeName};

use crate::{
    failed_jobs::resolve::submit_resolutions, idempotency::shared_key, local::LocalQueues,
};

/// The resolutions of the failed jobs whose copies have been sent.
#[derive(Default)]
pub(super) struct SeparateResolution(Vec<Settlement>);

impl SeparateResolution {
    /// Returns `None` if a send resolves its original at this level.
    pub(super) fn at_level(level: u32) -> Option<Self> {
        (!Feature::ResolvingCopies.is_enabled_at(level)).then(Self::default)
    }

    /// Returns the idempotency key of a retry. It changes with each discarded copy, because the
    /// earlier key would return that copy and send nothing.
    pub(super) fn key(job: JobId, discarded_copy: Option<JobId>) -> IdempotencyKey {
        let ids = [job].into_iter().chain(discarded_copy);
        let content: Vec<u8> = ids.flat_map(|id| id.0.to_be_bytes()).collect();
        shared_key("retry", &content)
    }

    pub(super) fn add(&mut self, copy: &Message) {
        if let Some(retried) = &copy.resolves {
            self.0.push(Settlement {
                job: retried.job,
                attempt: retried.attempt,
                disposition: Disposition::Resolve(FailureResolution::Resent, retried.exit),
                response: None,
            });
        }
    }

    /// Call this after the last copy. Resolutions add records to history, which could evict jobs
    /// that have not been copied yet.
    pub(super) async fn resolve(&mut self, local: &LocalQueues, queue: &TubeName) {
        // The copies exist, so the request has succeeded even if this fails.
        drop(submit_resolutions(local, queue, &std::mem::take(&mut self.0)).await);
    }
}
