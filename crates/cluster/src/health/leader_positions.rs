//! The log positions that the leader has recently reached, which show how old a node's state is.

use std::time::{Duration, Instant};

/// An older state is out of date. This outlasts an election, because a metric that all nodes omit
/// for one scrape restarts the delay of every alert on it.
const STATE_AGE_MAX: Duration = Duration::from_secs(5);

/// The index that a valid leader had reached at one time.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderPosition {
    pub(super) at: Instant,
    pub(super) index: u64,
}

impl LeaderPosition {
    fn is_recent(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.at) <= STATE_AGE_MAX
    }

    /// Whether this position shows that a state with the index `applied` is up to date.
    pub(super) fn confirms(&self, applied: u64, now: Instant) -> bool {
        self.is_recent(now) && self.index <= applied
    }
}

/// One position for each recent report. Under load, a node may never have applied the latest one.
#[derive(Debug, Default)]
pub(crate) struct LeaderPositions(Vec<LeaderPosition>);

impl LeaderPositions {
    pub(super) fn record(&mut self, position: LeaderPosition) {
        self.0.retain(|earlier| earlier.is_recent(position.at));
        self.0.retain(|earlier| earlier.index != position.index);
        self.0.push(position);
    }

    pub(super) fn confirm(&self, applied: u64, now: Instant) -> bool {
        self.0
            .iter()
            .any(|position| position.confirms(applied, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader appends one entry a second for 20 s, and then falls silent.
    #[test]
    fn a_state_is_out_of_date_by_time_however_few_entries_it_lacks() {
        let start = Instant::now();
        let second = |seconds| start + Duration::from_secs(seconds);
        let mut positions = LeaderPositions::default();
        assert!(!positions.confirm(20, start), "no leader since startup");
        for index in 1..=20 {
            let at = second(index);
            positions.record(LeaderPosition { at, index });
        }
        assert!(positions.confirm(15, second(20)));
        assert!(!positions.confirm(14, second(20)), "catching up");
        assert!(positions.confirm(20, second(23)), "during an election");
        assert!(!positions.confirm(20, second(26)), "cut off");
    }
}
