//! The model of the `kick` command.

use super::{
    Phase, TimeWindow,
    tube::{Outcomes, Tube, non_empty_or},
};

impl Tube<'_> {
    /// Kicks up to `bound` buried jobs in the order of their burial or, if none is buried, delayed
    /// jobs. `count` is the number in the reply, if known.
    pub(super) fn kick(&self, bound: u32, count: Option<u32>, window: TimeWindow) -> Outcomes {
        if bound == 0 {
            return Ok(vec![self.unchanged()]);
        }
        if self.is_single_job || self.jobs.len() < self.tube_job_count {
            return self.kick_partial(count, window);
        }
        let mut change = self.unchanged();
        change.last_kick.until = window.to;
        if !self.buried.is_empty() {
            let available = u32::try_from(self.buried.len())
                .unwrap_or(u32::MAX)
                .min(bound);
            if count.is_some_and(|count| count != available) {
                return Err(self.buried.iter().map(|(_, index)| *index).collect());
            }
            for (_, index) in self.buried.iter().take(available as usize) {
                let mut job = self.jobs[*index].clone();
                job.kick();
                change.jobs.push((*index, job));
                change.last_kick.jobs.push(*index);
            }
            return Ok(vec![change]);
        }
        let available = u32::try_from(self.delayed.len()).unwrap_or(u32::MAX);
        let certainly_delayed = self
            .delayed
            .iter()
            .filter(|index| self.is_certainly_delayed(**index, window))
            .count();
        let certainly_delayed = u32::try_from(certainly_delayed).unwrap_or(u32::MAX);
        let unseen = self.unseen_puts.partition_point(|from| *from <= window.to);
        let max = available.saturating_add(u32::try_from(unseen).unwrap_or(u32::MAX));
        if count.is_some_and(|count| count > max.min(bound) || count < certainly_delayed.min(bound))
        {
            return Err(self.delayed.iter().copied().collect());
        }
        for index in &self.delayed {
            let mut job = self.jobs[*index].clone();
            if count == Some(available) && unseen == 0 {
                job.kick();
                change.last_kick.jobs.push(*index);
            } else if count != Some(0) {
                // Which jobs were kicked depends on their exact deadlines, which are unknown.
                job.maybe_kick();
            }
            change.jobs.push((*index, job));
        }
        Ok(vec![change])
    }

    /// Models a kick when the search covers only some of the tube's jobs. Unless `count` is zero,
    /// each buried or delayed job may or may not have been kicked.
    fn kick_partial(&self, count: Option<u32>, window: TimeWindow) -> Outcomes {
        let mut outcomes = vec![self.unchanged()];
        outcomes[0].last_kick.until = window.to;
        for index in 0..self.jobs.len() {
            let mut extended = Vec::new();
            for state in self.possible_states(index, window, None) {
                let is_kickable = matches!(
                    state.job.phase,
                    Phase::Buried { .. } | Phase::Delayed { .. }
                );
                let kicked = (is_kickable && count != Some(0)).then(|| {
                    let mut job = state.job.clone();
                    job.kick();
                    job
                });
                let not_kicked = (!state.uses_unseen_reserve && (!is_kickable || count != Some(0)))
                    .then_some(state.job);
                for job in kicked.into_iter().chain(not_kicked) {
                    extended.extend(outcomes.iter().map(|outcome| {
                        let mut outcome = outcome.clone();
                        if is_kickable && job.phase == Phase::Ready {
                            outcome.last_kick.jobs.push(index);
                        }
                        outcome.jobs.push((index, job.clone()));
                        outcome
                    }));
                }
            }
            outcomes = extended;
        }
        non_empty_or(outcomes, || (0..self.jobs.len()).collect())
    }
}
