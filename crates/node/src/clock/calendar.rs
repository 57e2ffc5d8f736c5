//! Calendar time: the median of the voters' wall clocks (design 4.6).
//!
//! Webhook signatures, schedules and dates need the real time of day, which cluster time does not
//! follow. A median follows a correction of most clocks, and ignores one wrong clock among three.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use trellis_consensus::time;
use trellis_types::NodeId;

/// An older reading is ignored, because its clock may have been corrected since.
const READING_AGE_MAX: Duration = Duration::from_secs(5);

/// What a wall clock showed at a local instant.
#[derive(Clone, Copy, Debug)]
pub(super) struct WallReading {
    pub(super) wall_ms: u64,
    pub(super) at: Instant,
}

impl WallReading {
    fn advanced_to(self, now: Instant) -> u64 {
        let age = now.saturating_duration_since(self.at);
        self.wall_ms.saturating_add(time::millis(age))
    }
}

/// The latest wall clock readings of the other nodes.
#[derive(Debug, Default)]
pub(super) struct WallClocks {
    /// The other voters. Their clocks and this node's take part in the median.
    peers: BTreeSet<NodeId>,
    readings: BTreeMap<NodeId, WallReading>,
    /// The latest result that was based on a majority of the clocks.
    previous: Option<WallReading>,
}

impl WallClocks {
    pub(super) fn set_peers(&mut self, peers: BTreeSet<NodeId>, now: Instant) {
        self.peers = peers;
        self.readings.retain(|_, reading| is_fresh(reading, now));
    }

    pub(super) fn record(&mut self, node: NodeId, reading: WallReading) {
        let latest = self.readings.entry(node).or_insert(reading);
        if latest.at <= reading.at {
            *latest = reading;
        }
    }

    /// Returns the previous result, advanced to `now`.
    pub(super) fn previous_at(&self, now: Instant) -> Option<u64> {
        self.previous.map(|previous| previous.advanced_to(now))
    }

    /// Continues from a peer's result, unless this node has one of its own.
    pub(super) fn inherit(&mut self, result: WallReading) {
        self.previous.get_or_insert(result);
    }

    /// Returns calendar time at the instant of `own`, this node's reading.
    ///
    /// If readings are missing, several clocks could be the median. With two of three, for example,
    /// either can. The one that is closest to the previous result is then used, so that the failure
    /// of a node does not let a wrong clock prevail. `hint_ms` stands in for the first such result.
    pub(super) fn median(&mut self, own: WallReading, hint_ms: u64) -> u64 {
        let now = own.at;
        let readings = self.peers.iter().filter_map(|peer| self.readings.get(peer));
        let mut times: Vec<u64> = readings
            .filter(|reading| is_fresh(reading, now))
            .map(|reading| reading.advanced_to(now))
            .chain([own.wall_ms])
            .collect();
        times.sort_unstable();

        let clocks = self.peers.len() + 1;
        let majority = clocks / 2 + 1;
        let previous = self.previous_at(now);
        let closest = |candidates: &[u64]| {
            let distance = |time: &u64| time.abs_diff(previous.unwrap_or(hint_ms));
            candidates
                .iter()
                .copied()
                .min_by_key(distance)
                .unwrap_or(own.wall_ms)
        };
        if times.len() < majority {
            return previous.unwrap_or_else(|| closest(&times));
        }
        let wall_ms = closest(&times[times.len() - majority..majority]);
        let is_guess = previous.is_none() && hint_ms == 0 && times.len() < clocks;
        if !is_guess {
            self.previous = Some(WallReading { wall_ms, at: now });
        }
        wall_ms
    }
}

fn is_fresh(reading: &WallReading, now: Instant) -> bool {
    now.saturating_duration_since(reading.at) <= READING_AGE_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE_MS: u64 = 1_000_000_000;
    const HOUR_MS: i64 = 3_600_000;

    /// Each round gives the errors of the clocks that can be read, in hours, this node's first.
    /// Returns the error of calendar time after each round. Rounds are ten seconds apart.
    fn errors(rounds: &[&[i64]]) -> Vec<i64> {
        let start = Instant::now();
        let mut clocks = WallClocks::default();
        clocks.set_peers([NodeId(1), NodeId(2)].into(), start);
        let mut results = Vec::new();
        for (elapsed_ms, round) in (0..).step_by(10_000).zip(rounds) {
            let true_ms = TRUE_MS + elapsed_ms;
            let reading = |hours: i64| WallReading {
                wall_ms: true_ms.saturating_add_signed(hours * HOUR_MS),
                at: start + Duration::from_millis(elapsed_ms),
            };
            for (node, hours) in (1..).zip(&round[1..]) {
                clocks.record(NodeId(node), reading(*hours));
            }
            let median = clocks.median(reading(round[0]), true_ms);
            results.push((median.cast_signed() - true_ms.cast_signed()) / HOUR_MS);
        }
        results
    }

    #[test]
    fn a_correction_of_most_clocks_is_followed() {
        assert_eq!(errors(&[&[-2, -2, -2], &[-2, 0, 0]]), [-2, 0]);
        assert_eq!(errors(&[&[2, 2, 2], &[0, 0]]), [2, 0]);
    }

    #[test]
    fn one_wrong_clock_does_not_prevail_even_while_nodes_are_down() {
        for wrong in [-5, 5] {
            assert_eq!(errors(&[&[wrong, 0, 0], &[wrong, 0], &[wrong]]), [0; 3]);
            assert_eq!(errors(&[&[0, wrong], &[0, wrong, 0]]), [0; 2]);
        }
    }
}
