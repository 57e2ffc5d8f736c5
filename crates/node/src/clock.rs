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
//!    *cold start*, time advances by the measured [`downtime`], so that delays elapse meanwhile.
//!    A new cluster starts at the time of the [`calendar`].
//!
//! Cluster time is never aligned with the calendar again. After a clock was corrected by an hour,
//! the two differ by that hour for good, because catching up would shorten the timers of jobs.
//!
//! Invariants:
//! - A leader's clock starts at or after the last timestamp in the log, so timestamps never
//!   decrease.
//! - Wall clocks affect cluster time only in a cold start.
//! - `apply` uses only the timestamps in the log. An estimate differs between nodes, and can step
//!   back when an offset expires.
//!
//! The mutexes of [`ClusterClock`] are never held together. See design 4.

mod calendar;
mod downtime;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use trellis_consensus::time;
use trellis_rpc::pb::{self, ClockCheckpoint};
use trellis_types::{NodeId, Timestamp};

use self::{
    calendar::{WallClocks, WallReading},
    downtime::Measurement,
};
use crate::WallClock;

/// The number of offsets that are kept. This is about ten seconds of pings.
const SAMPLES_MAX: usize = 50;

/// If the leader's wall clock moves by more than this against cluster time between two pings, the
/// earlier offsets are discarded.
const LEADER_STEP_MAX_MS: u64 = 250;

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
    /// The checkpoint on the node's disk, from which it measures a downtime.
    pub checkpoint: Option<ClockCheckpoint>,
    /// The node's calendar time, which a starting node needs if it can read only two clocks.
    pub calendar_ms: Option<u64>,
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
    wall_clocks: Mutex<WallClocks>,
    /// The checkpoint on this node's disk.
    checkpoint: Mutex<Option<ClockCheckpoint>>,
    /// Notified when the estimate starts over, so that a checkpoint is stored at once.
    pub(crate) estimate_reset: Notify,
}

#[derive(Debug, Default)]
struct PingSamples {
    /// For each recent ping, its cluster time minus the milliseconds from [`ClusterClock::base`] to
    /// its arrival. The oldest is first.
    offsets: VecDeque<i64>,
    last_ping: Timestamp,
    /// The leader's wall clock minus cluster time in the latest ping, in milliseconds.
    leader_wall_offset: Option<i64>,
}

/// How a new leader chose the start time of its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockStart {
    /// It continued from the freshest estimate of cluster time.
    Warm,
    /// The cluster is new, and starts at calendar time.
    New,
    /// All nodes were down.
    Cold {
        /// How far cluster time advanced, or `None` if the downtime could not be measured.
        downtime_ms: Option<u64>,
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
            wall_clocks: Mutex::default(),
            checkpoint: Mutex::default(),
            estimate_reset: Notify::new(),
        }
    }

    /// Records a ping that was stamped `ping_time` and arrived at `now`. The caller has checked
    /// that its leader has a quorum.
    pub(crate) fn on_ping(&self, ping_time: Timestamp, leader_wall_ms: Option<u64>, now: Instant) {
        let offset = to_signed(ping_time.0) - to_signed(self.elapsed_ms(now));
        let mut samples = self.samples.lock();
        // Cluster time stands still while the leader's host is suspended. The earlier offsets are
        // then too large, and would make time jump at the next election.
        let wall_offset = leader_wall_ms.map(|wall_ms| to_signed(wall_ms) - to_signed(ping_time.0));
        if let (Some(before), Some(after)) = (samples.leader_wall_offset, wall_offset)
            && before.abs_diff(after) > LEADER_STEP_MAX_MS
        {
            samples.offsets.clear();
        }
        samples.leader_wall_offset = wall_offset;
        if samples.offsets.is_empty() {
            self.estimate_reset.notify_one();
        }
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
        let last_ping = self.samples.lock().last_ping;
        let checkpoint = *self.checkpoint.lock();
        let calendar_ms = self.wall_clocks.lock().previous_at(now);
        ClockReading {
            cluster_time: self.estimate_at(now),
            last_ping,
            wall_ms,
            checkpoint,
            calendar_ms,
        }
    }

    /// Reads this node's own wall clock, in milliseconds since 1970.
    pub(crate) fn own_wall_ms(&self) -> u64 {
        self.wall_clock.now_ms()
    }

    /// Returns [calendar time](calendar), in milliseconds since 1970.
    pub fn calendar_ms(&self) -> u64 {
        let own = WallReading {
            wall_ms: self.own_wall_ms(),
            at: time::now(),
        };
        let cluster_time = self.estimate_at(own.at).unwrap_or_default();
        self.wall_clocks.lock().median(own, cluster_time.0)
    }

    /// Records that the wall clock of `node` showed `wall_ms` at the instant `at`.
    pub(crate) fn record_wall_clock(&self, node: NodeId, wall_ms: u64, at: Instant) {
        self.wall_clocks
            .lock()
            .record(node, WallReading { wall_ms, at });
    }

    /// Returns the checkpoint that must replace the stored one, if any.
    pub(crate) fn due_checkpoint(&self, max_downtime: Duration) -> Option<ClockCheckpoint> {
        let reading = self.reading();
        // The checkpoint is dated at the last ping. The estimate of an isolated node runs on, but
        // the cluster may never reach that time.
        let since_ping_ms = reading.cluster_time?.ms_since(reading.last_ping);
        let current = ClockCheckpoint {
            cluster_time: reading.last_ping.0,
            wall_ms: reading.wall_ms.saturating_sub(since_ping_ms),
        };
        let is_due = |stored| downtime::is_due(stored, current, max_downtime);
        reading.checkpoint.is_none_or(is_due).then_some(current)
    }

    /// Records which checkpoint is on this node's disk.
    pub(crate) fn set_checkpoint(&self, checkpoint: Option<ClockCheckpoint>) {
        *self.checkpoint.lock() = checkpoint;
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
        self.record_wall_clock(node, reading.wall_ms, received_at);
        if let Some(wall_ms) = reading.calendar_ms {
            self.wall_clocks.lock().inherit(WallReading {
                wall_ms,
                at: received_at,
            });
        }
        let mut readings = self.peer_readings.lock();
        if readings
            .get(&node)
            .is_none_or(|(_, previous)| *previous <= received_at)
        {
            readings.insert(node, (reading, received_at));
        }
    }

    /// Sets the other voters, and drops the readings of all remaining nodes.
    pub(crate) fn set_peers(&self, peers: BTreeSet<NodeId>) {
        self.peer_readings
            .lock()
            .retain(|node, _| peers.contains(node));
        self.wall_clocks.lock().set_peers(peers, time::now());
    }

    /// Creates the clock of a new leader. `last_timestamp` is the last timestamp in the log, or 0
    /// in a new cluster. `majority` is the number of voters that form a majority.
    pub(crate) fn start_leader_clock(
        &self,
        last_timestamp: Timestamp,
        majority: usize,
        max_downtime: Duration,
        now: Instant,
    ) -> (LeaderClock, ClockStart) {
        let readings = self.readings_at(now);
        let (start_time, start) = match warm_start_time(&readings, last_timestamp) {
            Some(start_time) => (start_time, ClockStart::Warm),
            None if last_timestamp == Timestamp(0) => {
                (Timestamp(self.calendar_ms()), ClockStart::New)
            }
            None => {
                let measurements = readings
                    .iter()
                    .filter_map(ClockReading::measurement)
                    .collect();
                let downtime =
                    downtime::measure(measurements, majority, last_timestamp, max_downtime);
                let downtime_ms = downtime.counted_ms;
                let start_time = downtime.since.after_ms(downtime_ms.unwrap_or(0));
                (start_time, ClockStart::Cold { downtime_ms })
            }
        };
        let clock = LeaderClock {
            start_time,
            started_at: now,
        };
        (clock, start)
    }

    /// Returns how long before `cluster_time` this node or a peer last had a valid leader. Returns
    /// `None` if none has had one since it started.
    pub(crate) fn time_since_last_ping(
        &self,
        cluster_time: Timestamp,
        now: Instant,
    ) -> Option<Duration> {
        let readings = self.readings_at(now).into_iter();
        let warm = readings.filter(|reading| reading.cluster_time.is_some());
        let last_ping = warm.map(|reading| reading.last_ping).max()?;
        Some(Duration::from_millis(cluster_time.ms_since(last_ping)))
    }

    /// Returns this node's reading and those of its peers, each advanced to `now`.
    fn readings_at(&self, now: Instant) -> Vec<ClockReading> {
        let mut readings = vec![self.reading_at(now, self.own_wall_ms())];
        for (reading, received_at) in self.peer_readings.lock().values() {
            let age_ms = to_ms(now.saturating_duration_since(*received_at));
            readings.push(ClockReading {
                cluster_time: reading
                    .cluster_time
                    .map(|estimate| estimate.after_ms(age_ms)),
                wall_ms: reading.wall_ms.saturating_add(age_ms),
                ..*reading
            });
        }
        readings
    }

    fn elapsed_ms(&self, now: Instant) -> u64 {
        to_ms(now.saturating_duration_since(self.base))
    }
}

impl ClockReading {
    fn measurement(&self) -> Option<Measurement> {
        Some(Measurement::new(self.checkpoint?, self.wall_ms))
    }
}

impl From<ClockReading> for pb::Clock {
    fn from(reading: ClockReading) -> Self {
        Self {
            cluster_time: reading.cluster_time.map(|now| now.0),
            last_ping: reading.last_ping.0,
            wall_ms: reading.wall_ms,
            checkpoint: reading.checkpoint,
            calendar_ms: reading.calendar_ms,
        }
    }
}

impl From<pb::Clock> for ClockReading {
    fn from(clock: pb::Clock) -> Self {
        Self {
            cluster_time: clock.cluster_time.map(Timestamp),
            last_ping: Timestamp(clock.last_ping),
            wall_ms: clock.wall_ms,
            checkpoint: clock.checkpoint,
            calendar_ms: clock.calendar_ms,
        }
    }
}

/// Returns the estimate that is based on the latest ping, but no less than `last_timestamp`.
/// Returns `None` if no node has an estimate.
fn warm_start_time(readings: &[ClockReading], last_timestamp: Timestamp) -> Option<Timestamp> {
    let (last_ping, estimate) = readings
        .iter()
        .filter_map(|reading| Some((reading.last_ping, reading.cluster_time?)))
        .max()?;
    // The estimate may come from a node that was cut off while the others were suspended, and then
    // went on and restarted. Their later checkpoints show that cluster time has fallen behind it.
    let later_knowledge = readings
        .iter()
        .filter_map(ClockReading::measurement)
        .filter(|measurement| measurement.from > last_ping)
        .map(|measurement| measurement.until.max(measurement.from))
        .max();
    let start_time = later_knowledge.map_or(estimate, |measured| measured.min(estimate));
    Some(start_time.max(last_timestamp))
}

fn to_ms(duration: Duration) -> u64 {
    time::millis(duration)
}

fn to_signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}
