//! The waiters of a node that applies entries late (design 6.5).
//!
//! A job that is assigned to such a waiter reaches its worker late, perhaps after its TTR. These
//! waiters are therefore skipped like those of a suspended node. Their workers may be the only
//! ones, so they are *offered* the jobs that nobody else takes. Unlike a suspension, a lag has no
//! effect on the reservations that the node's clients already have.
//!
//! Jobs are offered when the leader's `SetLag` command is applied. With [`Feature::RecordedLag`],
//! they are also offered during a reserve, and during a command that makes a job ready.

use std::collections::BTreeSet;

use trellis_types::{IncarnationId, JobId, Seconds, SessionId, Timestamp, TubeName};

use crate::{
    Feature, Key, Outcome, TubeId,
    machine::{Machine, state::ReadyKey},
};

/// The longest time for which a ready job is withheld from the workers of a lagging node. The delay
/// lets a worker on another node, which may be polling or finishing a short job, take it first.
const OFFER_AFTER_MS_MAX: u64 = 1_000;

/// If a node lags by at most this much, its workers may get a ready job at once. A job that is
/// withheld from them must wait for a check that the leader runs only every 100 ms, which is not
/// worthwhile for so small a lag.
const IMMEDIATE_OFFER_LAG_MS_MAX: u64 = 1_000;

/// If a node lags by more than [`IMMEDIATE_OFFER_LAG_MS_MAX`], ready jobs are withheld from its
/// workers for the lag divided by this. With a lag of 3 s, a job must have been ready for 300 ms.
const OFFER_DELAY_DIVISOR: u64 = 10;

/// A node's recorded lag is rounded up to a multiple of this, so that small changes need no log
/// entry. A node gets no job whose TTR is less than twice its lag. TTRs are whole seconds, so the
/// rounding does not affect that check.
const LAG_STEP_MS: u64 = 500;

impl Machine {
    /// See [`LeaderCommand::SetLag`](crate::LeaderCommand::SetLag).
    pub(super) fn set_lag(&mut self, incarnation: IncarnationId, lag_ms: u64, out: &mut Outcome) {
        if !self.has(Feature::LaggingNodes) || !self.incarnations.contains_key(&incarnation) {
            return;
        }
        self.mark_dirty(Key::Incarnation(incarnation.node));
        let recorded_lag_ms = self.lag_to_record(lag_ms);
        let Some(state) = self.incarnations.get_mut(&incarnation) else {
            return;
        };
        state.lagging = lag_ms > 0;
        state.lag_ms = recorded_lag_ms;
        if lag_ms == 0 {
            return self.dispatch_to_incarnation(incarnation, out);
        }
        let tubes: Vec<TubeName> = state.wait_queues.names().cloned().collect();
        let offer =
            |machine: &Self, tube| machine.offer(incarnation, tube, lag_ms, machine.meta.now);
        let ranked = |machine: &Self, name| {
            let (_, tube, _) = offer(machine, name)?;
            Some((machine.precedence_of(tube)?, name))
        };
        let offers = tubes.iter().filter_map(|name| ranked(self, name));
        let mut offers: BTreeSet<_> = offers.collect();
        // The most urgent job goes first, across all tubes (protocol 6.2).
        while let Some((_, name)) = offers.pop_first() {
            if let Some((key, tube, session)) = offer(self, name) {
                self.assign_to_waiter(tube, key.job, session, out);
                self.refresh_heads();
                offers.extend(ranked(self, name));
            }
        }
    }

    /// Returns whether a [`LeaderCommand::SetLag`](crate::LeaderCommand::SetLag) with these values
    /// would have an effect at the cluster time `now`.
    pub fn needs_lag(&self, incarnation: IncarnationId, lag_ms: u64, now: Timestamp) -> bool {
        let state = self.incarnations.get(&incarnation);
        let Some(state) = state.filter(|_| self.has(Feature::LaggingNodes)) else {
            return false;
        };
        let has_offer = |name| self.offer(incarnation, name, lag_ms, now).is_some();
        state.lagging != (lag_ms > 0)
            || state.lag_ms != self.lag_to_record(lag_ms)
            || (state.lagging && state.wait_queues.names().any(has_offer))
    }

    fn lag_to_record(&self, lag_ms: u64) -> u64 {
        if self.has(Feature::RecordedLag) {
            lag_ms.div_ceil(LAG_STEP_MS).saturating_mul(LAG_STEP_MS)
        } else {
            0
        }
    }

    /// Whether a reserve or pull of `session` takes the ready `job` instead of blocking. If `ttr`
    /// is set, it overrides the job's TTR.
    pub(super) fn may_take(&self, session: SessionId, job: JobId, ttr: Option<Seconds>) -> bool {
        match self.incarnations.get(&session.incarnation) {
            Some(state) if state.suspended => false,
            Some(state) if state.lagging => {
                state.lag_ms > 0 && self.is_offered(job, ttr, state.lag_ms, self.meta.now)
            }
            Some(_) => true,
            None => false,
        }
    }

    /// Returns a waiter on a lagging node that may be offered the tube's next job. If several nodes
    /// qualify, the one with the smallest lag is chosen.
    pub(super) fn first_lagging_waiter(&self, name: &TubeName) -> Option<SessionId> {
        self.incarnations
            .iter()
            .filter(|(_, state)| state.lag_ms > 0)
            .filter_map(|(incarnation, state)| {
                let (.., session) = self.offer(*incarnation, name, state.lag_ms, self.meta.now)?;
                Some((state.lag_ms, session))
            })
            .min()
            .map(|(_, session)| session)
    }

    /// Returns the tube's next job and the first session that waits for the tube on the lagging
    /// node `incarnation`. Returns `None` if a node that lags by `lag_ms` may not get that job at
    /// `now`.
    fn offer(
        &self,
        incarnation: IncarnationId,
        name: &TubeName,
        lag_ms: u64,
        now: Timestamp,
    ) -> Option<(ReadyKey, TubeId, SessionId)> {
        let state = self.incarnations.get(&incarnation)?;
        let (_, connection) = state.wait_queues.get(name)?.first_key_value()?;
        let session = SessionId {
            incarnation,
            connection: *connection,
        };
        let waiter = self.session(session)?.blocked_reserve.as_ref()?;
        let tube = *self.tube_ids.get(name)?;
        let key = self.next_to_deliver(self.tubes.get(tube)?)?;
        let ttr = waiter.pull.as_ref().and_then(|pull| pull.timeout);
        (!state.suspended && self.is_offered(key.job, ttr, lag_ms, now))
            .then_some((key, tube, session))
    }

    /// Whether a job may be offered to a node that lags by `lag_ms`. The job must have been ready
    /// for long enough, and must reach the worker with at least half of its TTR left.
    fn is_offered(&self, job: JobId, ttr: Option<Seconds>, lag_ms: u64, now: Timestamp) -> bool {
        let Some(job) = self.jobs.get(job) else {
            return false;
        };
        let ttr_ms = u64::from(ttr.unwrap_or_else(|| self.ttr_of(job)).0) * 1_000;
        let is_due = job
            .ready_since()
            .is_some_and(|since| now.ms_since(since) >= self.offer_delay_ms(lag_ms));
        is_due && lag_ms <= ttr_ms / 2
    }

    fn offer_delay_ms(&self, lag_ms: u64) -> u64 {
        if !self.has(Feature::RecordedLag) {
            OFFER_AFTER_MS_MAX
        } else if lag_ms <= IMMEDIATE_OFFER_LAG_MS_MAX {
            0
        } else {
            OFFER_AFTER_MS_MAX.min(lag_ms / OFFER_DELAY_DIVISOR)
        }
    }
}
