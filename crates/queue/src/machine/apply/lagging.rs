//! The waiters of a node that applies entries late (design 6.5).
//!
//! A job that is assigned to such a waiter reaches its worker late, perhaps after its TTR. These
//! waiters are therefore skipped like those of a suspended node. Their workers may be the only
//! ones, so the leader *offers* them the jobs that nobody else has taken. Unlike a suspension, a
//! lag has no effect on the reservations that the node's clients already have.

use std::collections::BTreeSet;

use trellis_types::{IncarnationId, SessionId, Timestamp, TubeName};

use crate::{
    Feature, Key, Outcome, TubeId,
    machine::{Machine, state::ReadyKey},
};

/// A job is offered once it has been ready for this many milliseconds. Until then, a worker of
/// another node that is polling, or finishing a short job, can take it.
const OFFER_AFTER_MS: u64 = 1_000;

impl Machine {
    /// See [`LeaderCommand::SetLag`](crate::LeaderCommand::SetLag).
    pub(super) fn set_lag(&mut self, incarnation: IncarnationId, lag_ms: u64, out: &mut Outcome) {
        if !self.has(Feature::LaggingNodes) || !self.incarnations.contains_key(&incarnation) {
            return;
        }
        self.mark_dirty(Key::Incarnation(incarnation.node));
        let Some(state) = self.incarnations.get_mut(&incarnation) else {
            return;
        };
        state.lagging = lag_ms > 0;
        if lag_ms == 0 {
            return self.dispatch_to_incarnation(incarnation, out);
        }
        let tubes: Vec<TubeName> = state.wait_queues.names().cloned().collect();
        let offer =
            |machine: &Self, tube| machine.offer(incarnation, tube, lag_ms, machine.meta.now);
        let offers = tubes
            .iter()
            .filter_map(|name| Some((offer(self, name)?.0, name)));
        let mut offers: BTreeSet<_> = offers.collect();
        // The most urgent job goes first, across all tubes (protocol 6.2).
        while let Some((_, name)) = offers.pop_first() {
            if let Some((key, tube, session)) = offer(self, name) {
                self.assign_to_waiter(tube, key.job, session, out);
                self.refresh_heads();
                offers.extend(offer(self, name).map(|(key, ..)| (key, name)));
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
        state.lagging != (lag_ms > 0) || (state.lagging && state.wait_queues.names().any(has_offer))
    }

    /// Returns the tube's next job and the incarnation's first waiter for it, if that job has
    /// waited long enough and would arrive with at least half of its TTR left.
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
        let job = self.jobs.get(key.job)?;
        let ttr = waiter.pull.as_ref().and_then(|pull| pull.timeout);
        let ttr_ms = u64::from(ttr.unwrap_or_else(|| self.ttr_of(job)).0) * 1_000;
        let is_due = now.ms_since(job.ready_since()?) >= OFFER_AFTER_MS;
        (is_due && lag_ms <= ttr_ms / 2 && !state.suspended).then_some((key, tube, session))
    }
}
