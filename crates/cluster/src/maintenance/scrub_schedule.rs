//! Decides when this node scrubs its data, and what it reports about its scrubs. This module does
//! no I/O.
//!
//! Damage never stops the node, because the majority may need it. The node raises a warning, and
//! leaves the leadership to an intact voter, which can send snapshots.

use std::time::{Duration, Instant};

use trellis_api::assessment::{Warning, WarningKind};
use trellis_consensus::time;
use trellis_rpc::pb::ScrubResult;
use trellis_types::{NodeId, manual_link};

use crate::{ScrubOutcome, ScrubRecord};

/// The shortest time between periodic scrubs. One that could not complete is repeated after it.
const PAUSE_MIN: Duration = Duration::from_secs(600);

/// This many incomplete scrubs in a row raise a warning. A single one may have a passing cause.
const INCOMPLETE_WARNING_MIN: u32 = 2;

/// What this process remembers about its scrubs.
#[derive(Default)]
pub(crate) struct ScrubSchedule {
    node: NodeId,
    /// The time between scrubs, or zero for no periodic scrubs.
    period: Duration,
    /// Whether a scrub was requested outside the schedule, and has not ended yet.
    is_requested: bool,
    /// When the last scrub of this process ended, and why it did not succeed.
    last: Option<(Instant, Option<String>)>,
    /// The number of scrubs in a row that could not complete.
    incomplete: u32,
    /// The number of snapshots that had been installed when the last scrub began.
    installs: u64,
}

impl ScrubSchedule {
    pub(crate) fn new(node: NodeId, period: Duration, record: &ScrubRecord) -> Self {
        Self {
            node,
            period,
            // The operator may have repaired the files while the node was stopped.
            is_requested: record.damage.is_some(),
            ..Self::default()
        }
    }

    /// `now_s` is the node's wall clock, in seconds since 1970.
    pub(super) fn is_due(&self, record: &ScrubRecord, now_s: u64) -> bool {
        let cycle_at = |seconds| cycle(seconds, self.period, self.node);
        // Any other cycle counts, so that a clock that was once far ahead does not end the scrubs.
        let is_new_cycle = cycle_at(now_s) != cycle_at(record.scheduled_from_s);
        let has_paused = self
            .last
            .as_ref()
            .is_none_or(|(ended_at, _)| time::since(*ended_at) >= PAUSE_MIN);
        // An install replaces the state but not the log, so only a scrub can end the warning.
        let may_be_repaired = record.damage.is_some() && record.installs != self.installs;
        self.is_requested
            || may_be_repaired
            || (has_paused && (is_new_cycle || self.incomplete > 0))
    }

    /// Records the end of a scrub that began after `installs` snapshots had been installed.
    pub(super) fn finish(&mut self, outcome: ScrubOutcome, installs: u64) {
        self.is_requested = false;
        self.installs = installs;
        self.incomplete = match outcome {
            ScrubOutcome::Intact | ScrubOutcome::Damaged(_) => 0,
            ScrubOutcome::Incomplete(_) => self.incomplete + 1,
        };
        let problem = match outcome {
            ScrubOutcome::Intact => None,
            ScrubOutcome::Damaged(problem) | ScrubOutcome::Incomplete(problem) => Some(problem),
        };
        self.last = Some((time::now(), problem));
    }

    /// Returns the result of a scrub that ended within `age_max`, or else requests one.
    pub(crate) fn request(&mut self, record: ScrubRecord, age_max: Duration) -> ScrubResult {
        if let Some((ended_at, problem)) = &self.last
            && time::since(*ended_at) <= age_max
        {
            return ScrubResult {
                is_pending: false,
                problem: record.damage.or_else(|| problem.clone()),
            };
        }
        self.is_requested = true;
        ScrubResult {
            is_pending: true,
            problem: None,
        }
    }

    pub(crate) fn warning(&self, record: ScrubRecord) -> Option<Warning> {
        if let Some(damage) = record.damage {
            let next_step = format!(
                "run `trellis rebuild` on the damaged node, or salvage it if no other node is intact ({})",
                manual_link("docs/operations/troubleshooting.md#damaged-data")
            );
            return Some(Warning::new(WarningKind::DataDamaged, damage, next_step));
        }
        if self.incomplete < INCOMPLETE_WARNING_MIN {
            return None;
        }
        let cause = self.last.as_ref()?.1.as_deref()?;
        let next_step = "remove the cause; the node repeats the scrub every ten minutes";
        Some(Warning::new(WarningKind::ScrubIncomplete, cause, next_step))
    }
}

/// Numbers the periods since 1970, or returns `None` for a period of zero. A node scrubs at the
/// start of each. Its random ID shifts them, so that nodes scrub at different times: with a period
/// of 100 s, those of node 130 start at 70 s, 170 s and so on.
fn cycle(seconds: u64, period: Duration, node: NodeId) -> Option<u64> {
    let shift = node.0.checked_rem(period.as_secs())?;
    Some(seconds.saturating_add(shift) / period.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrubs_that_keep_failing_raise_a_warning_until_one_completes() {
        let mut schedule = ScrubSchedule::default();
        for warns in [false, true, true] {
            schedule.finish(ScrubOutcome::Incomplete("no space".to_owned()), 0);
            assert_eq!(schedule.warning(ScrubRecord::default()).is_some(), warns);
        }
        schedule.finish(ScrubOutcome::Intact, 0);
        assert_eq!(schedule.warning(ScrubRecord::default()), None);
    }

    #[test]
    fn a_damaged_node_scrubs_again_after_an_install() {
        let mut schedule = ScrubSchedule::default();
        schedule.finish(ScrubOutcome::Damaged("a bad block".to_owned()), 1);
        let is_due = |damage: Option<&str>, installs| {
            let record = ScrubRecord {
                damage: damage.map(str::to_owned),
                installs,
                ..ScrubRecord::default()
            };
            schedule.is_due(&record, 0)
        };
        assert!(!is_due(Some("a bad block"), 1));
        assert!(is_due(Some("a bad block"), 2));
        assert!(!is_due(None, 2));
    }

    #[test]
    fn each_node_scrubs_once_per_period_at_its_own_time() {
        let starts = |period: u64, node: u64| -> Vec<u64> {
            let at = |seconds: u64| cycle(seconds, Duration::from_secs(period), NodeId(node));
            (1..200).filter(|&now| at(now) != at(now - 1)).collect()
        };
        assert_eq!(starts(100, 130), [70, 170]);
        assert_eq!(starts(100, 95), [5, 105]);
        assert!(starts(0, 95).is_empty());
    }
}
