//! Blocked reserves, and the assignment of ready jobs to them (design 6).
//!
//! A reserve or pull that finds no job becomes a *waiter* in the wait queue of each tube that it
//! watches. Waiters are replicated state, so they survive a change of leader. When a job becomes
//! deliverable, the same entry *dispatches* it: it reserves the job for the longest-waiting
//! session, and emits a deferred reply. A waiter can also end with a timeout or `DEADLINE_SOON`.
//!
//! Waiters of a suspended node are skipped, because their clients may be unreachable. They keep
//! their position, and are served when the node is resumed. So are those of a
//! [lagging](super::lagging) node.
//!
//! Invariants:
//! - A session has at most one waiter.
//! - Between entries, only skipped waiters watch a tube that has a deliverable job.
//! - A waiter does not time out while it is skipped and a job is ready for it (ADR 0004).

use std::collections::{BTreeSet, btree_map::Entry};

use trellis_types::{IncarnationId, JobId, SessionId, Timestamp, TubeName, limits};

use crate::{
    CommandReply, Event, Key, Outcome, TubeId,
    machine::{
        Machine,
        state::{BlockedReserve, ReadyKey, reduce},
    },
    managed::{ManagedReply, PullOptions},
};

impl Machine {
    /// Blocks the session, and appends it to the wait queue of each of `tubes`.
    pub(super) fn block(
        &mut self,
        session: SessionId,
        tubes: &[TubeName],
        timeout_at: Option<Timestamp>,
        pull: Option<PullOptions>,
    ) {
        let sequence = self.allocate_sequence();
        self.mark_dirty(Key::BlockedReserve(session));
        self.enqueue_waiter(session, sequence, tubes, timeout_at, pull);
    }

    /// Adds a waiter with the given sequence number, and sets its timers. Loading calls this
    /// directly, to restore the stored position.
    pub(crate) fn enqueue_waiter(
        &mut self,
        session: SessionId,
        sequence: u64,
        tubes: &[TubeName],
        timeout_at: Option<Timestamp>,
        pull: Option<PullOptions>,
    ) {
        let Some(state) = self.incarnations.get_mut(&session.incarnation) else {
            return;
        };
        let mut unique = BTreeSet::new();
        let tubes: Box<[TubeName]> = tubes
            .iter()
            .filter(|name| unique.insert(*name))
            .cloned()
            .collect();
        for name in &tubes {
            let wait_queue = state.wait_queues.entry(name).or_default();
            wait_queue.insert(sequence, session.connection);
        }
        let blocked = BlockedReserve {
            sequence,
            tubes,
            timeout_at,
            deadline_soon_at: None,
            pull,
        };
        state
            .sessions
            .entry(session.connection)
            .or_default()
            .blocked_reserve = Some(blocked);
        if let Some(timeout_at) = timeout_at {
            self.timers.reserve_timeouts.insert((timeout_at, session));
        }
        self.counts.waiting = self.counts.waiting.saturating_add(1);
        self.update_deadline_soon(session);
    }

    /// Removes the session from all wait queues and cancels its timers, without replying. Returns
    /// `None` if it was not blocked.
    pub(super) fn unblock(&mut self, session: SessionId) -> Option<BlockedReserve> {
        if !self.is_blocked(session) {
            return None;
        }
        self.mark_dirty(Key::BlockedReserve(session));
        let state = self.incarnations.get_mut(&session.incarnation)?;
        let blocked = state
            .sessions
            .get_mut(&session.connection)?
            .blocked_reserve
            .take()?;
        for name in &blocked.tubes {
            if let Entry::Occupied(mut wait_queue) = state.wait_queues.entry(name) {
                wait_queue.get_mut().remove(&blocked.sequence);
                if wait_queue.get().is_empty() {
                    wait_queue.remove();
                }
            }
        }
        if let Some(timeout_at) = blocked.timeout_at {
            self.timers.reserve_timeouts.remove(&(timeout_at, session));
        }
        if let Some(deadline_soon_at) = blocked.deadline_soon_at {
            self.timers
                .deadline_soon
                .remove(&(deadline_soon_at, session));
        }
        reduce(&mut self.counts.waiting, 1);
        self.remove_session_if_idle(session);
        if let Some(dedup_hash) = blocked.pull.as_ref().and_then(|pull| pull.dedup_key) {
            self.remove_dedup(dedup_hash);
        }
        Some(blocked)
    }

    /// Handles the timeout of a blocked reserve.
    ///
    /// If the waiter was skipped and a job is ready for it, `TIMED_OUT` would be false. The timeout
    /// is then postponed repeatedly, until the waiter is served, its incarnation ends, or no job is
    /// ready.
    pub(super) fn on_reserve_timeout(&mut self, session: SessionId, out: &mut Outcome) {
        if !self.is_skipped_waiter(session) {
            self.finish_blocked_reserve(session, CommandReply::TimedOut, out);
            return;
        }
        let recheck_at = self.meta.now.after_ms(limits::SUSPENDED_RESERVE_RECHECK_MS);
        self.mark_dirty(Key::BlockedReserve(session));
        let blocked = self
            .incarnations
            .get_mut(&session.incarnation)
            .and_then(|state| state.sessions.get_mut(&session.connection))
            .and_then(|session_state| session_state.blocked_reserve.as_mut());
        if let Some(timeout_at) = blocked.and_then(|blocked| blocked.timeout_at.replace(recheck_at))
        {
            self.timers.reserve_timeouts.remove(&(timeout_at, session));
            self.timers.reserve_timeouts.insert((recheck_at, session));
        }
    }

    /// Returns whether a job is ready for the waiter but is withheld, because its node is
    /// suspended or lagging.
    fn is_skipped_waiter(&self, session: SessionId) -> bool {
        let is_skipped = self
            .incarnations
            .get(&session.incarnation)
            .is_some_and(|state| state.is_skipped());
        let blocked = self
            .session(session)
            .and_then(|session| session.blocked_reserve.as_ref());
        is_skipped && blocked.is_some_and(|blocked| self.best_job(&blocked.tubes).is_some())
    }

    /// Updates the `DEADLINE_SOON` timer of a blocked reserve. It is due one second before the
    /// session's earliest deadline, whichever tube that job is in (protocol 6.6). A pull has no
    /// such timer.
    pub(super) fn update_deadline_soon(&mut self, session: SessionId) {
        let Some(state) = self.incarnations.get_mut(&session.incarnation) else {
            return;
        };
        let Some(session_state) = state.sessions.get_mut(&session.connection) else {
            return;
        };
        let deadline_soon_at = session_state
            .deadlines
            .first()
            .map(|(deadline, _)| deadline_soon_time(*deadline));
        let Some(blocked) = &mut session_state.blocked_reserve else {
            return;
        };
        if blocked.deadline_soon_at == deadline_soon_at || blocked.pull.is_some() {
            return;
        }
        if let Some(old) = blocked.deadline_soon_at {
            self.timers.deadline_soon.remove(&(old, session));
        }
        if let Some(new) = deadline_soon_at {
            self.timers.deadline_soon.insert((new, session));
        }
        blocked.deadline_soon_at = deadline_soon_at;
    }

    /// Returns whether a reservation of the session is within the safety margin, the last second
    /// before its deadline.
    pub(super) fn is_deadline_soon(&self, session: SessionId) -> bool {
        self.session(session)
            .and_then(|session| session.deadlines.first())
            .is_some_and(|(deadline, _)| self.meta.now >= deadline_soon_time(*deadline))
    }

    /// Assigns the tube's deliverable jobs to its waiters, the most urgent job to the
    /// longest-waiting session, until no job or no waiter is left.
    pub(super) fn dispatch(&mut self, tube: TubeId, out: &mut Outcome) {
        self.refresh_heads();
        while let Some((key, session)) = self.next_match(tube) {
            self.assign_to_waiter(tube, key.job, session, out);
            self.refresh_heads();
        }
    }

    /// Assigns ready jobs to the waiters of an incarnation that was just resumed. Across all tubes
    /// that they watch, the most urgent job is assigned first (protocol 6.2).
    pub(super) fn dispatch_to_incarnation(
        &mut self,
        incarnation: IncarnationId,
        out: &mut Outcome,
    ) {
        let Some(state) = self.incarnations.get(&incarnation) else {
            return;
        };
        let mut candidates: BTreeSet<(ReadyKey, TubeId)> = state
            .wait_queues
            .names()
            .filter_map(|name| self.tube_ids.get(name))
            .filter_map(|id| Some((self.precedence_of(*id)?, *id)))
            .collect();
        while let Some((_, tube)) = candidates.pop_first() {
            let Some((key, session)) = self.next_match(tube) else {
                continue;
            };
            self.assign_to_waiter(tube, key.job, session, out);
            self.refresh_heads();
            if let Some(next) = self.precedence_of(tube) {
                candidates.insert((next, tube));
            }
        }
    }

    /// Returns the [precedence](Self::precedence) of a tube that has a deliverable job.
    pub(super) fn precedence_of(&self, tube: TubeId) -> Option<ReadyKey> {
        let tube = self.tubes.get(tube)?;
        Some(self.precedence(tube, self.next_to_deliver(tube)?))
    }

    /// Returns the tube's next deliverable job and its first waiter, if it has both.
    fn next_match(&self, tube: TubeId) -> Option<(ReadyKey, SessionId)> {
        let tube = self.tubes.get(tube)?;
        let key = self.next_to_deliver(tube)?;
        let waiter = self
            .first_waiter(&tube.name)
            .or_else(|| self.first_lagging_waiter(&tube.name))?;
        Some((key, waiter))
    }

    /// Returns the session that has waited longest for the tube. Waiters of suspended and lagging
    /// nodes are skipped, because jobs assigned to them would be stuck there (design 6).
    fn first_waiter(&self, name: &TubeName) -> Option<SessionId> {
        self.incarnations
            .iter()
            .filter(|(_, state)| !state.is_skipped())
            .filter_map(|(incarnation, state)| {
                let (sequence, connection) = state.wait_queues.get(name)?.first_key_value()?;
                Some((
                    *sequence,
                    SessionId {
                        incarnation: *incarnation,
                        connection: *connection,
                    },
                ))
            })
            .min()
            .map(|(_, session)| session)
    }

    pub(super) fn assign_to_waiter(
        &mut self,
        tube: TubeId,
        job: JobId,
        session: SessionId,
        out: &mut Outcome,
    ) {
        let pull = self.unblock(session).and_then(|blocked| blocked.pull);
        let reply = match pull {
            None => self.start_reservation(job, session),
            Some(options) => {
                let pulled = self.deliver(tube, session, &options, true);
                Some(CommandReply::Managed(Box::new(ManagedReply::Pulled(
                    pulled,
                ))))
            }
        };
        if let Some(reply) = reply {
            out.events.push(Event::DeferredReply { session, reply });
        }
    }
}

fn deadline_soon_time(deadline: Timestamp) -> Timestamp {
    deadline.before_ms(limits::SAFETY_MARGIN_MS)
}
