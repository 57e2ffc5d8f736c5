//! The model of the reads that depend on a whole tube: `peek-ready`, `peek-delayed`, `peek-buried`
//! and `stats-tube`.

use super::{
    Head, Phase, Rule, TimeWindow,
    tube::{Outcomes, Tube},
};
use crate::history::TubeStats;

impl Tube<'_> {
    /// Checks a peek that returned the job `index`, or `NOT_FOUND` if that is `None`. The order of
    /// delayed jobs is not checked.
    pub(super) fn peek_head(
        &self,
        head: Head,
        index: Option<usize>,
        window: TimeWindow,
    ) -> Outcomes {
        let checks_order = self.context.rules.contains(Rule::PeekOrder);
        match (head, index) {
            (Head::Ready, Some(index)) => {
                let peeked = self.map_states(index, window, |job| {
                    (job.phase == Phase::Ready).then_some(0)
                })?;
                if !checks_order {
                    return Ok(peeked);
                }
                let sort_key = (self.jobs[index].priority, self.params[index].id);
                let order_outcomes = self.require_none_better(Some(sort_key), &[], window)?;
                Ok(peeked
                    .into_iter()
                    .flat_map(|peeked| {
                        order_outcomes.iter().map(move |order_outcome| {
                            let mut combined = peeked.clone();
                            combined.jobs.extend(order_outcome.jobs.iter().cloned());
                            combined.unseen_reserves_used +=
                                order_outcome.unseen_reserves_used - self.unseen_reserves_used;
                            combined
                        })
                    })
                    .collect())
            }
            (Head::Ready, None) if checks_order => self.require_none_better(None, &[], window),
            (Head::Delayed, Some(index)) => self.map_states(index, window, |job| {
                matches!(job.phase, Phase::Delayed { .. }).then_some(0)
            }),
            (Head::Buried, Some(index)) => {
                let first = self.buried.first().map(|(_, first)| *first);
                let peeked = self.map_states(index, window, |job| {
                    matches!(job.phase, Phase::Buried { .. }).then_some(0)
                })?;
                if checks_order && !self.is_single_job && first != Some(index) {
                    return Err(first.into_iter().chain([index]).collect());
                }
                Ok(peeked)
            }
            (Head::Delayed, None) if checks_order && !self.is_single_job => {
                let conflicts: Vec<_> = self
                    .delayed
                    .iter()
                    .copied()
                    .filter(|index| self.is_certainly_delayed(*index, window))
                    .collect();
                if conflicts.is_empty() {
                    Ok(vec![self.unchanged()])
                } else {
                    Err(conflicts)
                }
            }
            (Head::Buried, None)
                if checks_order && !self.is_single_job && !self.buried.is_empty() =>
            {
                Err(self.buried.iter().map(|(_, index)| *index).collect())
            }
            _ => Ok(vec![self.unchanged()]),
        }
    }

    /// Whether the job's delay cannot have expired by the end of `window`.
    pub(super) fn is_certainly_delayed(&self, index: usize, window: TimeWindow) -> bool {
        matches!(self.jobs[index].phase, Phase::Delayed { from, .. } if from > window.to)
    }

    /// Checks a `stats-tube` reply. The count of each state must lie within its possible range, and
    /// so must their sum.
    pub(super) fn stats_tube(&self, reported: &TubeStats, window: TimeWindow) -> Outcomes {
        let unchanged = Ok(vec![self.unchanged()]);
        if self.is_single_job || !self.context.rules.contains(Rule::TubeCounters) {
            return unchanged;
        }
        let unseen_reserves = u64::from(self.active_unseen_reserves(window));
        let mut ready = (self.ready.len() as u64, self.ready.len() as u64);
        let (mut delayed, mut reserved) = ((0, 0), (0, 0));
        for index in self.delayed.iter().chain(&self.reserved) {
            let states = self.possible_states(*index, window, None);
            let mut ordinary = states.iter().filter(|state| !state.uses_unseen_reserve);
            let may_wait = ordinary
                .clone()
                .any(|state| state.job.phase != Phase::Ready);
            let may_be_ready = ordinary.any(|state| state.job.phase == Phase::Ready);
            let range = if self.reserved.contains(index) {
                &mut reserved
            } else {
                &mut delayed
            };
            range.1 += u64::from(may_wait);
            range.0 += u64::from(!may_be_ready);
            ready.1 += u64::from(may_be_ready);
            ready.0 += u64::from(!may_wait);
        }
        ready.0 = ready.0.saturating_sub(unseen_reserves);
        reserved.1 += unseen_reserves;
        let unseen_puts = self.unseen_puts.partition_point(|from| *from <= window.to) as u64;
        let within = |reported: u64, (min, max): (u64, u64)| {
            (min..=max.saturating_add(unseen_puts)).contains(&reported)
        };
        let total = reported.ready + reported.delayed + reported.reserved + reported.buried;
        let job_count =
            self.ready.len() + self.delayed.len() + self.reserved.len() + self.buried.len();
        if within(reported.ready, ready)
            && within(reported.delayed, delayed)
            && within(reported.reserved, reserved)
            && reported.buried == self.buried.len() as u64
            && within(total, (job_count as u64, job_count as u64))
        {
            return unchanged;
        }
        Err(self.delayed.iter().chain(&self.reserved).copied().collect())
    }
}
