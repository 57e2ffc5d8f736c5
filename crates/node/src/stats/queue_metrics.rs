//! Event totals and latency histograms of the managed queues. Every node applies every entry, so
//! each one measures the whole group.

use std::collections::BTreeMap;

use trellis_queue::{Machine, Timing, TimingKind, TubeId, managed::Totals};
use trellis_types::Timestamp;

/// The upper bounds of the histogram buckets, in milliseconds. One further bucket holds all larger
/// values.
pub const BUCKET_BOUNDS_MS: [u64; 16] = [
    10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000, 900_000,
    3_600_000, 21_600_000,
];

/// The length of a period. Recent durations are those of the current period and the previous one.
const PERIOD_MS: u64 = 5 * 60_000;

/// A histogram of durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The number of durations in each bucket. The counts are not cumulative.
    pub buckets: [u64; BUCKET_BOUNDS_MS.len() + 1],
    /// The sum of all durations.
    pub sum_ms: u64,
    max_ms: u64,
}

impl Histogram {
    fn observe(&mut self, ms: u64) {
        self.buckets[BUCKET_BOUNDS_MS.partition_point(|bound| *bound < ms)] += 1;
        self.sum_ms = self.sum_ms.saturating_add(ms);
        self.max_ms = self.max_ms.max(ms);
    }

    fn add(&mut self, other: &Self) {
        for (count, other_count) in self.buckets.iter_mut().zip(other.buckets) {
            *count += other_count;
        }
        self.sum_ms = self.sum_ms.saturating_add(other.sum_ms);
        self.max_ms = self.max_ms.max(other.max_ms);
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Estimates a percentile by interpolating within its bucket. Returns `None` if the histogram
    /// is empty.
    pub fn percentile_ms(&self, percent: u64) -> Option<u64> {
        let mut rank = (self.count() * percent).div_ceil(100).max(1);
        let mut lower = 0;
        let bounds = BUCKET_BOUNDS_MS.into_iter().chain([u64::MAX]);
        for (count, upper) in self.buckets.into_iter().zip(bounds) {
            if rank <= count {
                let width = upper.min(self.max_ms).saturating_sub(lower);
                return Some(lower + width.saturating_mul(rank) / count);
            }
            (rank, lower) = (rank - count, upper);
        }
        None
    }
}

/// How long messages waited for a worker, and how long the workers took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// See [`TimingKind::Wait`].
    pub wait: Histogram,
    /// See [`TimingKind::Run`].
    pub run: Histogram,
}

impl Times {
    fn observe(&mut self, timing: &Timing) {
        match timing.kind {
            TimingKind::Wait => self.wait.observe(timing.ms),
            TimingKind::Run => self.run.observe(timing.ms),
        }
    }
}

#[derive(Debug, Default)]
struct QueueTimes {
    total: Times,
    /// The number of the period that `recent[1]` covers. `recent[0]` covers the one before it.
    period: u64,
    recent: [Times; 2],
}

/// The activity of this group's queues since this node started serving.
#[derive(Debug, Default)]
pub struct QueueMetrics {
    /// The events of all queues, including deleted ones.
    pub totals: Totals,
    /// The number of failed deliveries that did not count against their message because of a
    /// cluster fault (ADR 0015).
    pub excused_deliveries: u64,
    /// The number of unresolved failed jobs that history had no room for.
    pub discarded_failed_jobs: u64,
    /// The durations of all queues together.
    pub times: Times,
    queues: BTreeMap<TubeId, Box<QueueTimes>>,
    /// When `queues` grows beyond this size, the entries of deleted queues are removed.
    prune_at: usize,
}

impl QueueMetrics {
    pub(crate) fn observe(&mut self, timings: &[Timing], machine: &Machine) {
        let period = machine.now().0 / PERIOD_MS;
        for timing in timings {
            let queue = self.queues.entry(timing.tube).or_default();
            queue.recent = match period.saturating_sub(queue.period) {
                0 => queue.recent,
                1 => [queue.recent[1], Times::default()],
                _ => Default::default(),
            };
            queue.period = period;
            for times in [&mut self.times, &mut queue.total, &mut queue.recent[1]] {
                times.observe(timing);
            }
        }
        if self.queues.len() > self.prune_at {
            self.queues
                .retain(|tube, _| machine.queue_name(*tube).is_some());
            self.prune_at = self.queues.len() + self.queues.len() / 4 + 64;
        }
    }

    /// Returns all recorded durations of a queue.
    pub fn total(&self, tube: TubeId) -> Times {
        let queue = self.queues.get(&tube);
        queue.map(|queue| queue.total).unwrap_or_default()
    }

    /// Returns the durations of a queue in the last five to ten minutes.
    pub fn recent(&self, tube: TubeId, now: Timestamp) -> Times {
        let mut sum = Times::default();
        if let Some(queue) = self.queues.get(&tube) {
            let expired = (now.0 / PERIOD_MS).saturating_sub(queue.period).min(2);
            for times in &queue.recent[expired as usize..] {
                sum.wait.add(&times.wait);
                sum.run.add(&times.run);
            }
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(times: impl IntoIterator<Item = u64>) -> Histogram {
        let mut histogram = Histogram::default();
        times.into_iter().for_each(|ms| histogram.observe(ms));
        histogram
    }

    #[test]
    fn percentiles_are_interpolated_and_never_exceed_the_longest_time() {
        let uniform = histogram(1..=1_000);
        assert_eq!(uniform.percentile_ms(50), Some(500));
        assert_eq!(uniform.percentile_ms(95), Some(950));
        assert_eq!(histogram([70_000]).percentile_ms(50), Some(70_000));
        assert_eq!(
            histogram([0, 90_000_000]).percentile_ms(95),
            Some(90_000_000)
        );
        assert_eq!(histogram([0]).percentile_ms(95), Some(0));
        assert_eq!(histogram([]).percentile_ms(50), None);
    }

    #[test]
    fn recent_times_expire_after_two_periods_and_totals_stay() {
        let mut metrics = QueueMetrics {
            prune_at: usize::MAX,
            ..QueueMetrics::default()
        };
        let (tube, kind) = (TubeId(2), TimingKind::Run);
        metrics.observe(&[Timing { tube, kind, ms: 7 }], &Machine::new());
        let recent = |periods| metrics.recent(tube, Timestamp(periods * PERIOD_MS)).run;
        assert_eq!(
            [0, 1, 2, 9].map(|periods_later| recent(periods_later).count()),
            [1, 1, 0, 0]
        );
        assert_eq!(metrics.total(tube).run.count(), 1);
    }
}
