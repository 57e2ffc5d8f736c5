//! Measures how long the whole cluster was down (design 4.4).
//!
//! Each node stores a *checkpoint*: a cluster time, and what its own wall clock showed at that
//! time. It replaces the checkpoint whenever the difference between the two changes, for example
//! because its clock was stepped. After a restart, the progress of its wall clock since the
//! checkpoint is thus the time that has really passed, even if that clock is a year behind.
//!
//! A node that was down during a step has an outdated checkpoint, and would take the step for
//! downtime. A new leader therefore advances only as far as a majority of the voters has measured.

use std::{cmp::Reverse, time::Duration};

use trellis_consensus::time;
use trellis_rpc::pb::ClockCheckpoint;
use trellis_types::Timestamp;

/// A checkpoint is replaced when the wall clock has moved by more than this against cluster time.
/// It is also the largest error of a measured downtime.
const DRIFT_MAX_MS: u64 = 250;

/// One node's account of the time since its checkpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measurement {
    /// The cluster time of the checkpoint.
    pub(super) from: Timestamp,
    /// What cluster time would be now if it had followed the node's wall clock since then.
    pub(super) until: Timestamp,
}

impl Measurement {
    pub(super) fn new(checkpoint: ClockCheckpoint, wall_ms: u64) -> Self {
        let from = Timestamp(checkpoint.cluster_time);
        let until = from.after_ms(wall_ms).before_ms(checkpoint.wall_ms);
        Self { from, until }
    }
}

/// Returns how often a checkpoint is replaced while no clock changes. The limit on downtime counts
/// from the latest checkpoint, so the interval must be short compared with that limit.
fn interval_ms(max_downtime: Duration) -> u64 {
    time::millis(max_downtime / 60).clamp(1_000, 60_000)
}

/// Whether `current` must replace the checkpoint `stored`.
pub(super) fn is_due(
    stored: ClockCheckpoint,
    current: ClockCheckpoint,
    max_downtime: Duration,
) -> bool {
    let predicted = Measurement::new(stored, current.wall_ms).until;
    let has_drifted = predicted.0.abs_diff(current.cluster_time) > DRIFT_MAX_MS;
    let age_ms = current.cluster_time.saturating_sub(stored.cluster_time);
    has_drifted || age_ms >= interval_ms(max_downtime)
}

/// How long the cluster was down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Downtime {
    /// The latest cluster time that the cluster is known to have reached.
    pub(super) since: Timestamp,
    /// The time since then that counts toward timers, or `None` if too few nodes have measured it.
    pub(super) counted_ms: Option<u64>,
}

/// Combines the measurements of the voters, of which `majority` form a majority.
pub(super) fn measure(
    mut measurements: Vec<Measurement>,
    majority: usize,
    last_timestamp: Timestamp,
    max_downtime: Duration,
) -> Downtime {
    let checkpoints = measurements.iter().map(|measurement| measurement.from);
    let since = checkpoints.fold(last_timestamp, Timestamp::max);
    // A node that ran until the end has a checkpoint from at most this long before the end.
    let age_max_ms = 2 * interval_ms(max_downtime);

    measurements.sort_unstable_by_key(|measurement| Reverse(measurement.until));
    let recent: Vec<&Measurement> = measurements
        .iter()
        .filter(|measurement| since.ms_since(measurement.from) <= age_max_ms)
        .collect();
    let agreed = if recent.len() >= majority {
        recent.get(majority - 1).copied()
    } else if !recent.is_empty() && measurements.len() >= majority {
        // Nodes that stopped long before the others can confirm a downtime, but not prolong it.
        measurements.last()
    } else {
        None
    };
    // Even with a limit of 0, the time between the last checkpoint and the stop must count, or the
    // restart would set timers back.
    let limit_ms = time::millis(max_downtime).max(age_max_ms);
    Downtime {
        since,
        counted_ms: agreed.map(|agreed| agreed.until.ms_since(since).min(limit_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const DAY: Duration = Duration::from_secs(24 * 3_600);

    /// Returns the hours that count in a cluster whose last entry is at hour 100. Each measurement
    /// is a pair of hours.
    fn counted(voters: usize, measurements: &[(u64, u64)]) -> Option<u64> {
        let measurements = measurements.iter().map(|(from, until)| Measurement {
            from: Timestamp(from * HOUR_MS),
            until: Timestamp(until * HOUR_MS),
        });
        let last_entry = Timestamp(100 * HOUR_MS);
        let downtime = measure(measurements.collect(), voters / 2 + 1, last_entry, DAY);
        downtime.counted_ms.map(|ms| ms / HOUR_MS)
    }

    #[test]
    fn only_what_a_majority_has_measured_counts() {
        assert_eq!(counted(3, &[(100, 103), (100, 900), (100, 103)]), Some(3));
        assert_eq!(counted(3, &[(100, 103), (100, 0), (100, 103)]), Some(3));
        assert_eq!(counted(3, &[(100, 103), (100, 900)]), Some(3));
        assert_eq!(counted(5, &[(100, 103), (100, 900), (100, 900)]), Some(3));
        assert_eq!(counted(3, &[(100, 103)]), None);
        assert_eq!(counted(1, &[]), None);
    }

    #[test]
    fn an_old_checkpoint_prolongs_no_downtime() {
        assert_eq!(counted(3, &[(100, 103), (50, 900), (50, 900)]), Some(3));
        assert_eq!(counted(1, &[(50, 900)]), None);
    }

    #[test]
    fn the_limit_counts_from_the_end_of_an_idle_period() {
        assert_eq!(counted(1, &[(500, 503)]), Some(3));
        assert_eq!(counted(1, &[(500, 900)]), Some(24));
        assert_eq!(counted(1, &[(500, 200)]), Some(0));
    }

    #[test]
    fn a_step_in_either_direction_replaces_the_checkpoint() {
        let at = |cluster_time, wall_ms| ClockCheckpoint {
            cluster_time,
            wall_ms,
        };
        let stored = at(10_000, 50_000);
        assert!(!is_due(stored, at(15_000, 55_100), DAY));
        assert!(is_due(stored, at(15_000, 56_000), DAY));
        assert!(is_due(stored, at(15_000, 54_000), DAY));
        assert!(is_due(stored, at(70_000, 110_000), DAY));
        assert!(is_due(stored, at(11_000, 51_000), Duration::ZERO));
    }
}
