//! The status warnings about restored groups. Only a group's leader raises them.

use parking_lot::Mutex;
use trellis_api::assessment::Warning;
use trellis_cluster::Inspector;

/// The latest findings of the rollout task.
#[derive(Default)]
pub(crate) struct ShardWarnings {
    pub(super) shards_awaited: Mutex<Option<Warning>>,
    pub(super) jobs_stranded: Mutex<Option<Warning>>,
}

impl Inspector for ShardWarnings {
    fn warnings(&self) -> Vec<Warning> {
        let shards_awaited = self.shards_awaited.lock().clone();
        let jobs_stranded = self.jobs_stranded.lock().clone();
        shards_awaited.into_iter().chain(jobs_stranded).collect()
    }
}
