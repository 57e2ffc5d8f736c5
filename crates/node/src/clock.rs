//! Cluster time: the replicated clock that drives delays, TTRs and timeouts.
//!
//! All replicas must fire a timer at the same point in the log, so `apply` cannot read a local
//! clock. Instead, the leader stamps each entry with a time in milliseconds, and `apply` fires the
//! timers that are due by that time. If a timer is due and there is nothing else to write, the
//! leader proposes a *tick*, an entry with only a timestamp.
//!
//! The leader cannot use its wall clock for timestamps, because a wrong or stepped clock would
//! shorten or extend the timers of jobs (promise P8 in design 1). It picks a start time when its
//! term begins and adds the progress of its monotonic clock ([`LeaderClock`]).
//!
//! The difficulty is that start time. The last timestamp in the log is not enough: an idle cluster
//! writes nothing, so it may be hours old, and every pending timer would be extended by that much.
//! Each node therefore keeps an estimate of cluster time ([`ClusterClock`]):
//!
//! 1. Each ping from a leader with a quorum carries the cluster time. The node subtracts its own
//!    monotonic time to get an offset. It uses the largest of the last 50 offsets, because a
//!    delayed ping yields one that is too small. Old offsets expire, so drift does not accumulate.
//! 2. The estimate is the monotonic time plus that offset, so it keeps running during an election.
//! 3. Responses to vote requests and hellos (the RPC that a starting node sends to its peers) carry
//!    a [`ClockReading`]. A new leader continues from the estimate that is based on the most recent
//!    ping, whether its own or a peer's. This is a *warm start*.
//! 4. If none of those nodes has an estimate, the cluster is new or was down entirely. In this
//!    *cold start*, time jumps to the lower median of their wall clocks, so that delays elapse
//!    during downtime. In an existing cluster, the jump is limited to `max_downtime`.
//!
//! Invariants:
//! - A leader's clock starts at or after the last timestamp in the log, so timestamps never
//!   decrease.
//! - Wall clocks affect cluster time only in a cold start.
//! - `apply` uses only the timestamps in the log. An estimate differs between nodes, and can step
//!   back when an offset expires.
//!
//! The two mutexes of [`ClusterClock`] are never held together. See design 4.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use trellis_consensus::time;
use trellis_rpc::pb;
use trellis_types::{NodeId, Timestamp};

use crate::WallClock;

/// The number of offsets that are kept. This is about ten seconds of pings.
const SAMPLES_MAX: usize = 50;

/// A node's clocks, as it reports them in responses to hellos and vote requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// The node's estimate of cluster time, or `None` if it has received no valid ping since it
    /// started.
    pub cluster_time: Option<Timestamp>,
    /// The cluster time of the latest ping that the node received. A higher value means a fresher
    /// estimate.
    pub last_ping: Timestamp,
    /// The node's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
}

/// This node's estimate of cluster time, and the latest clock readings of its peers.
#[derive(Debug)]
pub struct ClusterClock {
    /// The zero point of the monotonic times from which offsets are computed.
    base: Instant,
    wall_clock: WallClock,
    samples: Mutex<PingSamples>,
    /// The latest reading of each peer, and when it arrived.
    peer_readings: Mutex<BTreeMap<NodeId, (ClockReading, Instant)>>,
}

#[derive(Debug, Default)]
struct PingSamples {
    /// For each recent ping, its cluster time minus the milliseconds from [`ClusterClock::base`] to
    /// its arrival. The oldest is first.
    offsets: VecDeque<i64>,
    last_ping: Timestamp,
}

/// How a new leader chose the start time of its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockStart {
    /// It continued from the freshest estimate of cluster time.
    Warm,
    /// It knew no estimate, so it used wall clocks.
    Cold {
        /// How far cluster time jumped past the last timestamp in the log.
        step_ms: u64,
    },
}

/// The cluster time of one term: a start time plus the progress of the leader's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderClock {
    start_time: Timestamp,
    started_at: Instant,
}

impl LeaderClock {
    pub(crate) fn now(&self, now: Instant) -> Timestamp {
        self.start_time
            .after_ms(to_ms(now.saturating_duration_since(self.started_at)))
    }
}

impl Default for ClusterClock {
    fn default() -> Self {
        Self::new(WallClock::default())
    }
}

impl ClusterClock {
    /// Creates a clock that has no estimate of cluster time yet.
    pub fn new(wall_clock: WallClock) -> Self {
        Self {
            base: time::now(),
            wall_clock,
            samples: Mutex::default(),
            peer_readings: Mutex::default(),
        }
    }

    /// Records a ping that was stamped `ping_time` and arrived at `now`. The caller has checked
    /// that its leader has a quorum.
    pub(crate) fn on_ping(&self, ping_time: Timestamp, now: Instant) {
        let offset = to_signed(ping_time.0) - to_signed(self.elapsed_ms(now));
        let mut samples = self.samples.lock();
        if samples.offsets.len() == SAMPLES_MAX {
            samples.offsets.pop_front();
        }
        samples.offsets.push_back(offset);
        samples.last_ping = samples.last_ping.max(ping_time);
    }

    /// Returns the estimate of cluster time, or `None` before the first ping.
    pub fn now(&self) -> Option<Timestamp> {
        self.estimate_at(time::now())
    }

    pub(crate) fn estimate_at(&self, now: Instant) -> Option<Timestamp> {
        let offset = *self.samples.lock().offsets.iter().max()?;
        let estimate = offset.saturating_add(to_signed(self.elapsed_ms(now)));
        Some(Timestamp(u64::try_from(estimate).unwrap_or(0)))
    }

    /// Returns the reading to send in responses to hellos and vote requests.
    pub fn reading(&self) -> ClockReading {
        self.reading_at(time::now(), self.wall_clock.now_ms())
    }

    fn reading_at(&self, now: Instant, wall_ms: u64) -> ClockReading {
        ClockReading {
            cluster_time: self.estimate_at(now),
            last_ping: self.samples.lock().last_ping,
            wall_ms,
        }
    }

    /// Returns the lower median of this node's wall clock and those that its peers have reported,
    /// in milliseconds since 1970. Among three or more clocks, one that is wrong does not affect
    /// the result much.
    pub fn median_wall_ms(&self) -> u64 {
        let now = time::now();
        let mut wall_times = vec![self.wall_clock.now_ms()];
        wall_times.extend(
            self.peer_readings
                .lock()
                .values()
                .map(|(reading, received_at)| {
                    reading
                        .wall_ms
                        .saturating_add(to_ms(now.saturating_duration_since(*received_at)))
                }),
        );
        wall_times.sort_unstable();
        let middle = wall_times.len().saturating_sub(1) / 2;
        wall_times.get(middle).copied().unwrap_or_default()
    }

    /// Records a reading that has just arrived from `node`.
    pub fn record_reading(&self, node: NodeId, reading: ClockReading) {
        self.record_reading_at(node, reading, time::now());
    }

    /// Records a reading that arrived from `node` at `received_at`, unless one that arrived later
    /// is already stored.
    pub(crate) fn record_reading_at(
        &self,
        node: NodeId,
        reading: ClockReading,
        received_at: Instant,
    ) {
        let mut readings = self.peer_readings.lock();
        if readings
            .get(&node)
            .is_none_or(|(_, previous)| *previous <= received_at)
        {
            readings.insert(node, (reading, received_at));
        }
    }

    /// Drops the readings of the peers for which `keep` returns false.
    pub fn retain_peers(&self, keep: impl Fn(NodeId) -> bool) {
        self.peer_readings.lock().retain(|node, _| keep(*node));
    }

    /// Creates the clock of a new leader. `last_timestamp` is the last timestamp in the log, or 0
    /// in a new cluster.
    ///
    /// The clock continues from the freshest estimate among this node's and its peers'. If there is
    /// none, it starts from the wall clocks. In both cases it starts no earlier than
    /// `last_timestamp`.
    pub(crate) fn start_leader_clock(
        &self,
        last_timestamp: Timestamp,
        max_downtime: Duration,
        now: Instant,
    ) -> (LeaderClock, ClockStart) {
        let mut readings = vec![self.reading_at(now, self.wall_clock.now_ms())];
        // Advance each reading by the time that has passed since it arrived.
        readings.extend(
            self.peer_readings
                .lock()
                .values()
                .map(|(reading, received_at)| {
                    let age_ms = to_ms(now.saturating_duration_since(*received_at));
                    ClockReading {
                        cluster_time: reading
                            .cluster_time
                            .map(|estimate| estimate.after_ms(age_ms)),
                        last_ping: reading.last_ping,
                        wall_ms: reading.wall_ms.saturating_add(age_ms),
                    }
                }),
        );
        let freshest = readings
            .iter()
            .filter_map(|reading| Some((reading.last_ping, reading.cluster_time?)))
            .max();
        let (start_time, start) = match freshest {
            Some((_, estimate)) => (estimate.max(last_timestamp), ClockStart::Warm),
            None => {
                let start_time = cold_start_time(&mut readings, last_timestamp, max_downtime);
                let step_ms = start_time.ms_since(last_timestamp);
                (start_time, ClockStart::Cold { step_ms })
            }
        };
        (
            LeaderClock {
                start_time,
                started_at: now,
            },
            start,
        )
    }

    fn elapsed_ms(&self, now: Instant) -> u64 {
        to_ms(now.saturating_duration_since(self.base))
    }
}

impl From<ClockReading> for pb::Clock {
    fn from(reading: ClockReading) -> Self {
        Self {
            cluster_time: reading.cluster_time.map(|now| now.0),
            last_ping: reading.last_ping.0,
            wall_ms: reading.wall_ms,
        }
    }
}

impl From<pb::Clock> for ClockReading {
    fn from(clock: pb::Clock) -> Self {
        Self {
            cluster_time: clock.cluster_time.map(Timestamp),
            last_ping: Timestamp(clock.last_ping),
            wall_ms: clock.wall_ms,
        }
    }
}

/// Returns the lower median of the wall clocks, but no less than `last_timestamp` and at most
/// `max_downtime` more. A new cluster has no timestamp yet, and thus no upper limit.
fn cold_start_time(
    readings: &mut [ClockReading],
    last_timestamp: Timestamp,
    max_downtime: Duration,
) -> Timestamp {
    readings.sort_unstable_by_key(|reading| reading.wall_ms);
    let median = readings
        .get(readings.len().saturating_sub(1) / 2)
        .map_or(last_timestamp, |reading| Timestamp(reading.wall_ms));
    let ceiling = match last_timestamp {
        Timestamp(0) => median,
        last_timestamp => last_timestamp.after_ms(to_ms(max_downtime)),
    };
    median.min(ceiling).max(last_timestamp)
}

fn to_ms(duration: Duration) -> u64 {
    time::millis(duration)
}

fn to_signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn after_base(clock: &ClusterClock, ms: u64) -> Instant {
        clock.base + Duration::from_millis(ms)
    }

    #[test]
    fn a_delayed_ping_is_ignored_and_old_samples_expire() {
        let clock = ClusterClock::default();
        assert_eq!(
            clock.estimate_at(after_base(&clock, 0)),
            None,
            "there is no estimate before the first ping"
        );
        clock.on_ping(Timestamp(10_000), after_base(&clock, 100));
        // This ping was delayed by 70 ms more than the first.
        clock.on_ping(Timestamp(10_200), after_base(&clock, 370));
        assert_eq!(
            clock.estimate_at(after_base(&clock, 500)),
            Some(Timestamp(10_400))
        );
        // The leader's clock now runs 70 ms behind the first offset. After 50 more pings, that
        // offset has expired.
        for step in 1..=50 {
            clock.on_ping(
                Timestamp(10_200 + step * 100),
                after_base(&clock, 370 + step * 100),
            );
        }
        assert_eq!(
            clock.estimate_at(after_base(&clock, 5_370)),
            Some(Timestamp(15_200))
        );
    }

    #[test]
    fn a_new_leader_continues_from_the_freshest_estimate() {
        let clock = ClusterClock::default();
        clock.on_ping(Timestamp(50_000), after_base(&clock, 0));
        clock.peer_readings.lock().insert(
            NodeId(2),
            (
                ClockReading {
                    cluster_time: Some(Timestamp(52_100)),
                    last_ping: Timestamp(52_000),
                    wall_ms: 9,
                },
                after_base(&clock, 1_000),
            ),
        );
        let (leader_clock, start) =
            clock.start_leader_clock(Timestamp(51_000), DAY, after_base(&clock, 1_500));
        assert_eq!(start, ClockStart::Warm);
        assert_eq!(
            leader_clock.now(after_base(&clock, 1_500)),
            Timestamp(52_600)
        );
        assert_eq!(
            leader_clock.now(after_base(&clock, 2_500)),
            Timestamp(53_600)
        );
    }

    #[test]
    fn a_new_leader_with_an_estimate_ignores_its_wall_clock() {
        let hour = 3_600_000;
        for wall_ms in [0, 50_000, 1_000 * hour] {
            let clock = ClusterClock::new(WallClock::new(move || wall_ms));
            clock.on_ping(Timestamp(50_000), after_base(&clock, 0));
            let (leader_clock, start) =
                clock.start_leader_clock(Timestamp(50_000), DAY, after_base(&clock, 10));
            assert_eq!(start, ClockStart::Warm);
            assert_eq!(leader_clock.now(after_base(&clock, 10)), Timestamp(50_010));
        }
    }

    #[test]
    fn one_wrong_wall_clock_among_three_does_not_matter() {
        for (own_wall_ms, others) in [(7, [5, 900_000]), (900_000, [5, 7]), (0, [7, 9])] {
            let clock = ClusterClock::new(WallClock::new(move || own_wall_ms));
            for (node, wall_ms) in others.into_iter().enumerate() {
                let reading = ClockReading {
                    wall_ms,
                    ..ClockReading::default()
                };
                clock.record_reading(NodeId(node as u64), reading);
            }
            let median = clock.median_wall_ms();
            assert!((7..1_000).contains(&median), "{median} ms");
        }
    }

    #[test]
    fn a_new_leader_never_starts_before_the_last_entry() {
        let clock = ClusterClock::default();
        clock.on_ping(Timestamp(50_000), after_base(&clock, 0));
        let (leader_clock, _) =
            clock.start_leader_clock(Timestamp(70_000), DAY, after_base(&clock, 10));
        assert_eq!(leader_clock.now(after_base(&clock, 10)), Timestamp(70_000));
    }

    fn cold_start(
        wall_times: &[u64],
        last_timestamp: u64,
        downtime: Duration,
    ) -> (u64, ClockStart) {
        let own_wall_ms = wall_times[0];
        let clock = ClusterClock::new(WallClock::new(move || own_wall_ms));
        let now = after_base(&clock, 0);
        for (node, wall_ms) in wall_times.iter().enumerate().skip(1) {
            let reading = ClockReading {
                wall_ms: *wall_ms,
                ..ClockReading::default()
            };
            clock
                .peer_readings
                .lock()
                .insert(NodeId(node as u64), (reading, now));
        }
        let (leader_clock, start) =
            clock.start_leader_clock(Timestamp(last_timestamp), downtime, now);
        (leader_clock.now(now).0, start)
    }

    #[test]
    fn a_cold_start_takes_the_lower_median_of_the_wall_clocks_within_bounds() {
        let hour = 3_600_000;
        // The downtime counts toward delays, and the outlier is ignored.
        assert_eq!(
            cold_start(&[9 * hour, 5 * hour, 400 * hour], hour, DAY),
            (9 * hour, ClockStart::Cold { step_ms: 8 * hour })
        );
        assert_eq!(cold_start(&[9 * hour, 5 * hour], hour, DAY).0, 5 * hour);
        // The jump is limited to a day after the last entry.
        assert_eq!(cold_start(&[100 * hour], hour, DAY).0, 25 * hour);
        // Time does not go back before the last entry.
        assert_eq!(cold_start(&[hour], 2 * hour, DAY).0, 2 * hour);
        // A new cluster has no upper limit.
        assert_eq!(cold_start(&[100 * hour], 0, DAY).0, 100 * hour);
    }
}
