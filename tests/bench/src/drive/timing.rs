//! The schedule of a run, in nanoseconds.

use std::time::Duration;

/// The schedule of a run. `measure_start` and `measure_end` are nanoseconds since the threads
/// started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    pub(super) measure_start: u64,
    pub(super) measure_end: u64,
    /// The nanoseconds without a reply after which the operations in flight count as failed.
    pub(super) timeout: u64,
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
