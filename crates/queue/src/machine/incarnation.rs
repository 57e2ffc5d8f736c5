use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{
    ConnectionId, IncarnationId, JobId, NodeId, SessionId, Timestamp,
    seeded::{Bug, planted},
};

use super::{Machine, managed::Failure, name_map::NameMap, session::Session};
use crate::{Event, IncarnationRow, Key, Outcome, TubeId, managed::AttemptOutcome};

/// An open origin: what its node's clients hold, wait for and refer to.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct IncarnationState {
    /// The last batch that was carried out.
    pub(super) last_seq: u64,
    /// Its waiters are passed over.
    pub(super) suspended: bool,
    pub(super) sessions: BTreeMap<ConnectionId, Session>,
    /// Its waiters in line for each tube. Lines are kept per origin so that those of a suspended
    /// one cost nothing to pass over and those of a resumed one are found at once.
    pub(super) wait_queues: NameMap<WaitQueue>,
    /// Tubes that it refers to.
    pub(super) references: BTreeSet<TubeId>,
}

/// Who waits, by place in line: one sequence over all tubes and origins.
pub(super) type WaitQueue = BTreeMap<u64, ConnectionId>;

impl Machine {
    /// Opens a run of a node. Ignored unless above the highest known of that node, so that neither
    /// a late nor a repeated proposal does harm; a higher one ends the earlier run.
    ///
    /// Source: design 7.
    pub(super) fn open_incarnation(&mut self, incarnation: IncarnationId, out: &mut Outcome) {
        let highest = self.highest_epochs.get(&incarnation.node).copied();
        if self.is_retired(incarnation.node)
            || highest.is_some_and(|highest| incarnation.epoch <= highest)
        {
            return;
        }
        if let Some(epoch) = highest {
            self.end_incarnation(
                IncarnationId {
                    node: incarnation.node,
                    epoch,
                },
                out,
            );
        }
        self.mark_dirty(Key::Incarnation(incarnation.node));
        self.highest_epochs
            .insert(incarnation.node, incarnation.epoch);
        self.incarnations
            .insert(incarnation, IncarnationState::default());
        out.events.push(Event::Opened(incarnation));
    }

    /// The node is away: its waiters are passed over from now on. Does nothing to another run.
    pub(super) fn suspend_incarnation(&mut self, incarnation: IncarnationId) {
        self.set_suspended(incarnation, true);
    }

    /// The node is back: its waiters are offered what has become ready meanwhile.
    pub(super) fn resume_incarnation(&mut self, incarnation: IncarnationId, out: &mut Outcome) {
        if self.set_suspended(incarnation, false) && !planted(Bug::ResumeOffersNothing) {
            self.dispatch_to_incarnation(incarnation, out);
        }
    }

    /// Takes back what the origin was given after that moment, in order of reservation: its node may not
    /// have told any client of it. The attempts' numbers stay used up, so that a late word of such a
    /// client would find nothing.
    ///
    /// Source: docs/adr/0008.
    pub(super) fn revoke_reservations(
        &mut self,
        incarnation: IncarnationId,
        after: Timestamp,
        out: &mut Outcome,
    ) {
        let Some(state) = self.incarnations.get(&incarnation) else {
            return;
        };
        let undelivered: BTreeMap<u64, (JobId, ConnectionId)> = state
            .sessions
            .iter()
            .flat_map(|(connection, session)| {
                let reservations = session.reservations.iter();
                reservations.map(|(sequence, job)| (*sequence, (*job, *connection)))
            })
            .filter(|(_, (job, _))| {
                self.reservations
                    .get(job)
                    .is_some_and(|reservation| reservation.reserved_at > after)
            })
            .collect();
        for (job, connection) in undelivered.into_values() {
            let session = SessionId {
                incarnation,
                connection,
            };
            out.events.push(Event::Revoked { session, job });
            self.make_ready_undelivered(job, out);
        }
    }

    /// Whether that was a change.
    fn set_suspended(&mut self, incarnation: IncarnationId, suspended: bool) -> bool {
        if self
            .incarnations
            .get(&incarnation)
            .is_none_or(|state| state.suspended == suspended)
        {
            return false;
        }
        self.mark_dirty(Key::Incarnation(incarnation.node));
        if let Some(state) = self.incarnations.get_mut(&incarnation) {
            state.suspended = suspended;
        }
        self.record_fault();
        true
    }

    /// Ends an open origin: all its waits go before any hold returns, so that none of its sessions
    /// gets a job of another; then the holds return in order of reservation; its references go.
    ///
    /// Source: design 7; the order was checked exhaustively as a small model.
    pub(super) fn end_incarnation(&mut self, incarnation: IncarnationId, out: &mut Outcome) {
        self.end_incarnation_with_grace(incarnation, Timestamp(0), out);
    }

    /// As [`Self::end_origin`], but orphans reservations until this time.
    pub(super) fn end_incarnation_with_grace(
        &mut self,
        incarnation: IncarnationId,
        until: Timestamp,
        out: &mut Outcome,
    ) {
        let Some(state) = self.incarnations.get(&incarnation) else {
            return;
        };
        let mut connections: Vec<ConnectionId> = state.sessions.keys().copied().collect();
        let reservations: BTreeMap<u64, JobId> = state
            .sessions
            .values()
            .flat_map(|session| {
                session
                    .reservations
                    .iter()
                    .map(|(sequence, job)| (*sequence, *job))
            })
            .collect();

        self.record_fault();
        let mut remove_late = Vec::new();
        if planted(Bug::HoldsBeforeWaits) {
            remove_late = std::mem::take(&mut connections);
        }
        self.mark_dirty(Key::Incarnation(incarnation.node));
        for connection in connections {
            self.unblock(SessionId {
                incarnation,
                connection,
            });
        }
        for job in reservations.into_values() {
            if self.orphan(job, until) {
                continue;
            }
            self.record_attempt(job, AttemptOutcome::Interrupted);
            if planted(Bug::NodeLossIsFailure) && self.queue_of(job).is_some() {
                self.fail_delivery(job, Failure::default(), |_| {}, out);
            } else {
                self.make_ready(job, out);
            }
        }
        for connection in remove_late {
            self.unblock(SessionId {
                incarnation,
                connection,
            });
        }
        let remaining = self
            .incarnations
            .get(&incarnation)
            .map(|state| state.sessions.keys());
        for connection in remaining.into_iter().flatten().copied().collect::<Vec<_>>() {
            self.clear_worker(SessionId {
                incarnation,
                connection,
            });
        }
        let references = self
            .incarnations
            .remove(&incarnation)
            .map(|state| state.references)
            .unwrap_or_default();
        for tube in references {
            self.mark_dirty(Key::Tube(tube));
            if let Some(tube) = self.tubes.get_mut(tube) {
                tube.remove_reference(incarnation);
            }
            self.keep_pause(tube);
            self.remove_tube_if_unused(tube);
        }
        out.events.push(Event::Ended(incarnation));
    }

    /// The node is out of the cluster for ever: its origin ends, its id is never accepted again.
    ///
    /// Source: design 12.
    pub(super) fn retire_node(&mut self, node: NodeId, out: &mut Outcome) {
        let Err(index) = self.meta.retired.binary_search(&node) else {
            return;
        };
        if let Some(epoch) = self.highest_epochs.get(&node).copied() {
            self.end_incarnation(IncarnationId { node, epoch }, out);
        }
        self.meta.retired.insert(index, node);
        out.events.push(Event::Retired(node));
    }

    pub(super) fn incarnation_row(&self, node: NodeId) -> Option<IncarnationRow> {
        let highest_epoch = *self.highest_epochs.get(&node)?;
        let state = self.incarnations.get(&IncarnationId {
            node,
            epoch: highest_epoch,
        });
        Some(IncarnationRow {
            node,
            highest_epoch,
            open: state.is_some(),
            last_seq: state
                .filter(|_| !planted(Bug::DedupeNotInSnapshot))
                .map_or(0, |state| state.last_seq),
            suspended: state.is_some_and(|state| state.suspended),
        })
    }
}
