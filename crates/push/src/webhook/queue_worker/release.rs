//! Returns a message to its queue without counting a failure.

use std::time::Duration;

use trellis_queue::managed::{Disposition, QueuePosition};

/// Builds the disposition that returns a message to its queue after a delay, without counting a
/// failure.
pub(super) fn release_after(delay: Duration, position: QueuePosition) -> Disposition {
    Disposition::Release {
        delay_ms: to_millis(delay),
        position,
        priority: None,
    }
}

pub(super) fn to_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
