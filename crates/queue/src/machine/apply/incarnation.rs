//! The life cycle of incarnations (design 7).
//!
//! An *incarnation* is the period of a node between two restarts or fencings. It owns that node's
//! sessions, with their reservations and blocked reserves, so the leader can deal with all clients
//! of a failed node in one command.
//!
//! The leader *opens* an incarnation before it can submit batches, *suspends* it while the node is
//! unreachable, and *resumes* or ends it afterwards. Blocked reserves of a suspended incarnation
//! keep their position, but receive no jobs.
//!
//! Invariants:
//! - A node has at most one open incarnation, and an epoch is opened at most once.
//! - An ending incarnation loses all its blocked reserves before any of its jobs are released.

use std::collections::BTreeMap;

use trellis_types::{ConnectionId, IncarnationId, JobId, NodeId, SessionId, Timestamp};

use super::orphans::OrphanPeriod;
use crate::{
    Event, Feature, Key, Outcome,
    machine::{Machine, state::IncarnationState},
    managed::AttemptOutcome,
};

impl Machine {
    /// Opens an incarnation, and ends the node's previous one (design 7).
    ///
    /// It is ignored unless the epoch is higher than all that the node has opened, which makes late
    /// and repeated proposals harmless. It is also ignored if the node is retired.
    pub(super) fn open_incarnation(&mut self, incarnation: IncarnationId, out: &mut Outcome) {
        let highest = self.highest_epochs.get(&incarnation.node).copied();
        if self.is_retired(incarnation.node)
            || highest.is_some_and(|highest| incarnation.epoch <= highest)
            || (incarnation == SessionId::ORPHAN.incarnation
                && self.has(Feature::ReservedIncarnation))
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

    /// Stops assigning jobs to the incarnation's blocked reserves. Does nothing if it is not open.
    pub(super) fn suspend_incarnation(&mut self, incarnation: IncarnationId) {
        self.set_suspended(incarnation, true);
    }

    /// Ends a suspension, and assigns the jobs that became ready meanwhile to the incarnation's
    /// blocked reserves.
    pub(super) fn resume_incarnation(&mut self, incarnation: IncarnationId, out: &mut Outcome) {
        if self.set_suspended(incarnation, false) {
            self.dispatch_to_incarnation(incarnation, out);
        }
    }

    /// Releases the jobs that were reserved for the incarnation later than `after`, in reservation
    /// order (ADR 0008).
    ///
    /// Its delivery lease had expired, so no client has received those reservations. Their attempt
    /// numbers are not reused, which keeps them valid as fencing tokens.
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
                let first_own = self.first_own_sequence(SessionId {
                    incarnation,
                    connection: *connection,
                });
                let reservations = session.reservations.range(first_own..);
                reservations.map(|(sequence, job)| (*sequence, (*job, *connection)))
            })
            .filter(|(_, (job, _))| {
                self.reservations
                    .get(job)
                    .is_some_and(|found| found.reserved_at > after && !found.is_taken_over)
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

    /// Returns whether the flag changed. A change in either direction counts as a cluster fault.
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

    /// Ends an open incarnation (design 7).
    ///
    /// All its blocked reserves are removed first, so that its sessions cannot receive each other's
    /// jobs. Its jobs are then released in reservation order, and its tube references are removed.
    pub(super) fn end_incarnation(&mut self, incarnation: IncarnationId, out: &mut Outcome) {
        self.end_incarnation_with_grace(incarnation, OrphanPeriod::default(), out);
    }

    /// Like [`Self::end_incarnation`], but orphans the eligible reservations instead of releasing
    /// them.
    pub(super) fn end_incarnation_with_grace(
        &mut self,
        incarnation: IncarnationId,
        period: OrphanPeriod,
        out: &mut Outcome,
    ) {
        let Some(state) = self.incarnations.get(&incarnation) else {
            return;
        };
        let connections: Vec<ConnectionId> = state.sessions.keys().copied().collect();
        let mut reservations: BTreeMap<u64, (JobId, OrphanPeriod)> = BTreeMap::new();
        for (&connection, session) in &state.sessions {
            let id = SessionId {
                incarnation,
                connection,
            };
            let period = self.orphan_period_of(id, period);
            let own = session.reservations.iter();
            reservations.extend(own.map(|(sequence, job)| (*sequence, (*job, period))));
        }

        self.record_fault();
        self.mark_dirty(Key::Incarnation(incarnation.node));
        for connection in connections {
            self.unblock(SessionId {
                incarnation,
                connection,
            });
        }
        for owner in self.resumable.owners_in(incarnation) {
            let until = self.orphan_period_of(owner, period).until;
            self.detach_resumable(owner, until, false);
        }
        for (job, period) in reservations.into_values() {
            if self.orphan(job, period, false) {
                continue;
            }
            self.record_attempt(job, AttemptOutcome::Interrupted);
            self.make_ready(job, out);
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

    /// Permanently removes a node: ends its incarnation, and prevents its ID from opening another
    /// (design 12).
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
}
