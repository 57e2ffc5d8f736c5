//! Trailers: metadata that is stored behind a body, and so takes no memory whatever its size.

use trellis_types::JobId;

use super::{super::Machine, memory::TRAILER_BYTES};

impl Machine {
    /// The length of a job's trailer; 0 if it has none.
    pub fn trailer_bytes(&self, job: JobId) -> u32 {
        self.trailers.get(&job).copied().unwrap_or_default()
    }

    /// To be called before the job is admitted.
    pub(super) fn add_trailer(&mut self, job: JobId, bytes: u32) {
        if bytes > 0 {
            self.account_memory(0, TRAILER_BYTES);
            self.trailers.insert(job, bytes);
        }
    }

    pub(in super::super) fn remove_trailer(&mut self, job: JobId) {
        if self.trailers.remove(&job).is_some() {
            self.account_memory(TRAILER_BYTES, 0);
        }
    }
}
