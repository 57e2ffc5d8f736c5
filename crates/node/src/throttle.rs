//! The condition under which long operations yield to other clients.

use std::time::{Duration, Instant};

/// Whether other client work was seen within the last 500 ms. Long operations, such as a large kick
/// or a backlog of timers, are throttled only in that case.
pub(crate) fn is_other_work_recent(last_other_work: Option<Instant>, now: Instant) -> bool {
    const RECENT_MAX: Duration = Duration::from_millis(500);
    last_other_work
        .is_some_and(|last_other_work| now.saturating_duration_since(last_other_work) <= RECENT_MAX)
}
