//! Defines when a message's retention period starts: when the message first becomes due in its
//! current queue. The `expiry` module enforces the period.
//!
//! A queue also has one timer, the *retention check*, which drives its deletion.

use trellis_types::{JobId, Seconds, Timestamp, TubeName};

use crate::{
    Feature, Key, Outcome, TubeId,
    machine::{Machine, state::WaitingCursor},
    managed::Arrival,
};

impl Machine {
    /// Continues the deletion of a queue.
    pub(crate) fn on_retention_check(&mut self, tube: TubeId, out: &mut Outcome) {
        if self
            .managed(tube)
            .is_some_and(|managed| managed.config.deleting)
        {
            self.continue_deletion(tube, out);
            return;
        }
        if !self.has(Feature::ExactRetention) {
            return self.check_sampled_retention(tube, out);
        }
        self.cancel_retention_check(tube);
    }

    pub(super) fn cancel_retention_check(&mut self, tube: TubeId) {
        self.set_retention_check(tube, Timestamp(0));
    }

    /// Moves the queue's retention check to `at`. A timestamp of 0 cancels it.
    pub(crate) fn set_retention_check(&mut self, tube: TubeId, at: Timestamp) {
        let Some(previous) = self
            .managed(tube)
            .map(|managed| managed.counters.retention_check_at)
        else {
            return;
        };
        if previous == at {
            return;
        }
        self.mark_dirty(Key::Counters(tube));
        self.timers.retention_checks.remove(&(previous, tube));
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.retention_check_at = at;
        }
        if at != Timestamp(0) {
            self.timers.retention_checks.insert((at, tube));
        }
    }

    /// Returns when each message of a queue or tube would expire under `retention`, with its
    /// position in the scan that begins at `start`. Messages in flight are left out.
    pub fn expiry_times(
        &self,
        name: &TubeName,
        retention: Seconds,
        start: WaitingCursor,
    ) -> impl Iterator<Item = (WaitingCursor, Timestamp)> {
        let waiting = self.tube_by_name(name).map(|tube| tube.waiting(start));
        waiting.into_iter().flatten().filter_map(move |position| {
            let since = self.retention_start(position.key.job)?;
            Some((position, self.meta.retention_end(since, retention)))
        })
    }

    /// Stores the start of a message's retention period in its attributes, capped at the current
    /// time.
    ///
    /// The start is normally computed from the job's creation time and delay, which needs no
    /// attributes row. Call this before the delay is cut short or overwritten.
    pub(crate) fn pin_retention_start(&mut self, job: JobId) {
        if !self.has(Feature::RetentionAfterDelay)
            || self.queue_of(job).is_none()
            || self.lacks_failure_memory(job)
        {
            return;
        }
        let at = self
            .retention_start(job)
            .unwrap_or_default()
            .min(self.meta.now);
        let arrival = &mut self.attributes_mut(job).arrival;
        arrival.get_or_insert(Arrival { at, sequence: 0 }).at = at;
    }

    /// Returns the start of a message's retention period: when it first became due in its current
    /// queue.
    pub(crate) fn retention_start(&self, job: JobId) -> Option<Timestamp> {
        let arrival = self
            .attributes
            .get(&job)
            .and_then(|attributes| attributes.arrival);
        match arrival {
            Some(arrival) => Some(arrival.at),
            None if self.has(Feature::RetentionAfterDelay) => {
                self.jobs.get(job).map(|job| job.created.after(job.delay))
            }
            None => self.jobs.get(job).map(|job| job.created),
        }
    }
}
