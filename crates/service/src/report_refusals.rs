//! Counts the failure reports that this node refuses. The worker has deleted the job by then, so
//! its queue shows a success. A plain tube gets a status instead (`queues::refused_reports`).

use std::sync::atomic::{AtomicU64, Ordering};

use trellis_api::Code;

/// The errors that are counted, with their labels. There is no label for the queue, because a
/// client without a token could then create any number of series.
const REASONS: [(Code, &str); 3] = [
    (Code::NoToken, "no_token"),
    (Code::NotAllowed, "not_allowed"),
    (Code::NotKept, "not_kept"),
];

static COUNTS: [AtomicU64; REASONS.len()] = [const { AtomicU64::new(0) }; REASONS.len()];

/// Counts a report that has failed with `code`, if that is one of the reasons.
pub(crate) fn count(code: Code) {
    if let Some(index) = REASONS.iter().position(|(reason, _)| *reason == code) {
        COUNTS[index].fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns each reason's label, and the number of reports refused since this process started.
pub fn report_refusals() -> impl Iterator<Item = (&'static str, u64)> {
    let reasons = REASONS.into_iter().zip(&COUNTS);
    reasons.map(|((_, label), count)| (label, count.load(Ordering::Relaxed)))
}
