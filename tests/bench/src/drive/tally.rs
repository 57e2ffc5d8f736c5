//! The counters and latency histograms that a driver thread collects.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

/// A part of an operation, or a whole one, whose latency is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// From `use` to `USING`. With `--rotate-tubes` it precedes each put, but does not count as an
    /// operation.
    Use,
    /// From `put` to `INSERTED`.
    Put,
    /// From the reserve to `RESERVED`, in a cycle. The client has just put a job, so one is
    /// normally ready.
    Reserve,
    /// From `delete` to `DELETED`.
    Delete,
    /// A whole cycle, from `put` to `DELETED`.
    Cycle,
    /// From the producer's `put` to `RESERVED` on the waiting worker's connection.
    Delivery,
}

impl Step {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Use => "use",
            Self::Put => "put",
            Self::Reserve => "reserve",
            Self::Delete => "delete",
            Self::Cycle => "cycle",
            Self::Delivery => "delivery",
        }
    }
}

/// The number of failure messages to keep. Further failures are only counted.
const FAILURE_MESSAGES_MAX: usize = 5;

/// The measurements of one thread, or the merged measurements of several.
#[derive(Debug)]
pub(super) struct Tally {
    /// The number of operations that completed in the measured period.
    pub(super) operations: u64,
    /// How long the measured period was extended to let the thread's first operation complete.
    pub(super) overtime: Duration,
    pub(super) failed: u64,
    pub(super) failures: Vec<String>,
    /// A histogram for each step, in nanoseconds.
    pub(super) latencies: BTreeMap<Step, Histogram<u64>>,
    /// The CPU time that the thread used in the measured period.
    pub(super) cpu: Duration,
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            operations: 0,
            overtime: Duration::ZERO,
            failed: 0,
            failures: Vec::new(),
            latencies: BTreeMap::new(),
            cpu: Duration::ZERO,
        }
    }

    pub(super) fn record(&mut self, step: Step, nanos: u64) {
        let histogram = self.latencies.entry(step).or_insert_with(empty_histogram);
        histogram.saturating_record(nanos);
    }

    /// Counts a failure. `message` is called only if the message will be kept.
    pub(super) fn record_failure(&mut self, message: impl FnOnce() -> String) {
        self.failed += 1;
        if self.failures.len() < FAILURE_MESSAGES_MAX {
            self.failures.push(message());
        }
    }

    /// Adds another thread's measurements, except for its CPU time.
    pub(super) fn merge(&mut self, other: &Self) {
        self.operations += other.operations;
        self.overtime = self.overtime.max(other.overtime);
        self.failed += other.failed;
        let capacity = FAILURE_MESSAGES_MAX.saturating_sub(self.failures.len());
        self.failures
            .extend(other.failures.iter().take(capacity).cloned());
        for (step, histogram) in &other.latencies {
            let merged = self.latencies.entry(*step).or_insert_with(empty_histogram);
            // Both histograms have the same bounds, so this cannot fail.
            let _ = merged.add(histogram);
        }
    }
}

/// Creates a histogram of nanoseconds from 1 µs to 2 minutes, with three significant digits.
/// [`Tally::record`] clamps larger values.
fn empty_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, 120_000_000_000, 3)
        .unwrap_or_else(|_| unreachable!("constant bounds"))
}
