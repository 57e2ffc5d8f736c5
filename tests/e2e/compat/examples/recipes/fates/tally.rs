//! The numbers on which Trellis and a framework must agree.

use std::collections::BTreeMap;

/// The counts for a set of jobs in the queue `emails`: their attempts by outcome, and the failed
/// jobs that await a retry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) succeeded: u64,
    pub(super) failed_attempts: u64,
    pub(super) postponed: u64,
    pub(super) failed_jobs: u64,
}

/// A tally for each job name.
pub(super) type Tallies = BTreeMap<String, Tally>;

impl Tally {
    /// Computes the counts by outcome from a queue's event counters, which `counter` looks up by
    /// name. `docs/guides/concepts.md` explains the formulas.
    pub(super) fn from_counters(counter: impl Fn(&str) -> u64, failed_jobs: u64) -> Self {
        let deleted_with_error = counter("given_up") + counter("retried_as_copy");
        Self {
            succeeded: counter("done") - deleted_with_error,
            failed_attempts: counter("failed") - counter("postponed") + deleted_with_error,
            postponed: counter("postponed"),
            failed_jobs,
        }
    }

    pub(super) fn sum(tallies: &Tallies) -> Self {
        tallies.values().fold(Self::default(), |sum, tally| Self {
            succeeded: sum.succeeded + tally.succeeded,
            failed_attempts: sum.failed_attempts + tally.failed_attempts,
            postponed: sum.postponed + tally.postponed,
            failed_jobs: sum.failed_jobs + tally.failed_jobs,
        })
    }
}
