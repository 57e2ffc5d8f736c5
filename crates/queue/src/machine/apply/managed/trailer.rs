//! Trailers: metadata, such as SQS attributes, that is stored at the end of a message's body. The
//! state machine keeps only its length (design 16.8).

use trellis_types::JobId;

use crate::machine::{Machine, state::sizes::TRAILER_BYTES};

impl Machine {
    /// Returns the length of a job's trailer, or 0 if it has none.
    pub fn trailer_bytes(&self, job: JobId) -> u32 {
        self.trailers.get(&job).copied().unwrap_or_default()
    }

    /// Records the length of a trailer. Call this before the job is inserted.
    pub(super) fn add_trailer(&mut self, job: JobId, bytes: u32) {
        if bytes > 0 {
            self.account_memory(0, TRAILER_BYTES);
            self.trailers.insert(job, bytes);
        }
    }

    pub(crate) fn remove_trailer(&mut self, job: JobId) {
        if self.trailers.remove(&job).is_some() {
            self.account_memory(TRAILER_BYTES, 0);
        }
    }
}
