//! Logs that new jobs and messages are refused because a capacity limit is reached.

use std::time::{Duration, Instant};

use tracing::{info, warn};
use trellis_consensus::{Consensus, time};

use super::capacity::CapacityLimits;

/// The least time between a warning and the next line. A cluster at its limit alternates between
/// accepting and refusing.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct RefusalLog {
    /// When the last warning was logged, unless the end of the refusals has been logged since.
    warned: Option<Instant>,
}

impl RefusalLog {
    /// Every node calls this periodically.
    pub(crate) fn update(&mut self, consensus: &Consensus) {
        if self.warned.is_some_and(|at| time::since(at) < LOG_INTERVAL) {
            return;
        }
        let (reason, used_bytes, allowed_bytes) = consensus.with_machine(|machine| {
            let reason = CapacityLimits::refusal_reason(machine);
            (reason, machine.memory_bytes(), machine.memory_bytes_max())
        });
        match reason {
            Some(reason) => {
                warn!(
                    reason,
                    memory_used_bytes = used_bytes,
                    memory_allowed_bytes = allowed_bytes,
                    "refusing new jobs and messages"
                );
                self.warned = Some(time::now());
            }
            None if self.warned.take().is_some() => info!("accepting new jobs and messages again"),
            None => {}
        }
    }
}
