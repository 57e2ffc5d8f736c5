//! Running totals over all tubes and jobs.

use std::{fmt::Display, ops::SubAssign};

/// Running totals, which avoid scanning all tubes or jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Counts {
    pub(crate) ready: u64,
    /// The ready jobs with a priority below
    /// [`Priority::URGENT_BELOW`](trellis_types::Priority::URGENT_BELOW).
    pub(crate) urgent: u64,
    pub(crate) buried: u64,
    /// The number of blocked reserves and pulls.
    pub(crate) waiting: u64,
    pub(crate) job_bytes: u64,
    /// The memory of attributes, deduplication records and documents, in units of one ready job.
    /// Below feature level 3, commands that add such state count it toward the job limit.
    pub(crate) extra_job_equivalents: u64,
    /// The memory of managed queues and documents. Limits use this instead of
    /// `extra_job_equivalents`.
    pub(crate) managed_bytes: u64,
    /// The total size of all history segments.
    pub(crate) history_bytes: u64,
    /// The part of `history_bytes` that is in retained segments.
    pub(crate) retained_bytes: u64,
}

/// Subtracts what was added to `count` earlier. Every replica would miscount alike, so digests
/// cannot reveal a mistake. Debug builds therefore stop at its cause, while a server carries on.
#[expect(
    clippy::arithmetic_side_effects,
    reason = "it subtracts at most the count"
)]
pub(crate) fn reduce<N: Copy + Ord + SubAssign + Display>(count: &mut N, amount: N) {
    debug_assert!(*count >= amount, "{amount} exceeds the count of {count}");
    *count -= amount.min(*count);
}
