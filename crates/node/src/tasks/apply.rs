//! Passes the outcome of each applied entry to this node's sessions and metrics.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use trellis_consensus::{ApplyObserver, Membership, Position, time};
use trellis_queue::{Change, Holds, Machine, Outcome, managed::Totals};
use trellis_types::Timestamp;

use super::unrouted::close_unrouted_clients;
use crate::{
    CloseReason,
    context::NodeContext,
    session::{AppliedEntry, Effects, Phase},
};

/// The data plane's [`ApplyObserver`]. It produces the replies to this node's own clients from the
/// entries that the node applies (design 5.4).
pub struct DataPlaneObserver {
    context: Arc<NodeContext>,
    /// The effects of the current round of entries. They run when it ends, so that a connection
    /// gets one write per round.
    effects: Effects,
    puts_refused: bool,
    /// The version of the routing table whose holds the session table has.
    holds_version: u64,
    /// While this is false, applied entries need not be checked for ended reservations, which saves
    /// locking the session table.
    tracks_jobs: bool,
    /// The membership and the feature level whose orphan periods the session table has.
    membership: Membership,
    level: u32,
}

impl DataPlaneObserver {
    pub(crate) fn new(context: Arc<NodeContext>) -> Self {
        Self {
            context,
            effects: Effects::default(),
            puts_refused: false,
            holds_version: 0,
            tracks_jobs: false,
            membership: Membership::default(),
            level: 0,
        }
    }

    /// Copies the replicated "puts refused" flag to the session table, which then rejects puts
    /// locally. A put that only the state machine rejected would still be written to the log, on
    /// disks that are short of space.
    fn sync_puts_refused(&mut self, machine: &Machine) {
        let refused = machine.server().puts_refused;
        if refused != self.puts_refused {
            self.puts_refused = refused;
            self.context.sessions.lock().puts_refused = refused;
        }
    }

    fn sync_level(&mut self, machine: &Machine) {
        if self.level != machine.feature_level() {
            self.level = machine.feature_level();
            self.update_orphan_periods();
        }
    }

    fn update_orphan_periods(&self) {
        let settings = &self.context.settings;
        let periods = settings.orphan_periods(&self.membership, self.level, Duration::ZERO);
        self.context.sessions.lock().orphan_periods = periods;
    }

    /// Publishes a changed routing table. When the first table arrives, the existing clients are
    /// disconnected, because they have no router.
    fn sync_routing_table(&mut self, machine: &Machine) {
        if let Some(table) = machine.routing()
            && table.version != self.holds_version
        {
            self.holds_version = table.version;
            self.context.sessions.lock().holds = Holds::of(table, machine.group());
        }
        if machine.routing_version() != self.context.sharding.version()
            && self.context.sharding.update_table(machine)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(close_unrouted_clients(self.context.clone()));
        }
    }
}

impl ApplyObserver for DataPlaneObserver {
    fn on_changes(&mut self, changes: &[Change], machine: &Machine) {
        self.context.storage_shares.on_changes(changes, machine);
        self.context.sharding.notifier.on_changes(changes, machine);
        if self.tracks_jobs {
            self.context.sessions.lock().on_changes(changes, machine);
        }
    }

    fn on_applied(
        &mut self,
        position: Position,
        _: Timestamp,
        outcome: Outcome,
        machine: &Machine,
    ) {
        self.sync_puts_refused(machine);
        self.sync_level(machine);
        self.sync_routing_table(machine);
        // A starting node replays old entries, which must not be counted or logged again. It is
        // neither the leader nor open at that point.
        if (outcome.totals != Totals::default()
            || !outcome.timings.is_empty()
            || outcome.discarded_failed_jobs > 0
            || outcome.excused_deliveries > 0)
            && (self.context.leader.lock().is_some()
                || matches!(*self.context.phase.borrow(), Phase::Open(_)))
        {
            let mut metrics = self.context.queue_metrics.lock();
            metrics.totals = metrics.totals.plus(&outcome.totals);
            metrics.excused_deliveries += outcome.excused_deliveries;
            metrics.discarded_failed_jobs += outcome.discarded_failed_jobs;
            metrics.observe(&outcome.timings, machine);
            drop(metrics);
            let mut log = self.context.discards.lock();
            for (queue, job, reason) in outcome.discarded {
                log.add(queue, job, reason);
            }
        }
        for tube in &outcome.removed_tubes {
            let sample = crate::stats::tube_series::TubeSample {
                id: tube.id,
                is_plain: true,
                counters: [tube.total_jobs, tube.deletes],
                ready: 0,
                oldest_age_s: 0,
            };
            let mut series = self.context.tube_series.lock();
            series.record(&tube.name, sample, machine.now());
        }
        if outcome.events.is_empty() {
            return;
        }
        let now = time::now();
        let is_behind = position.index < self.context.leader_commit.load(Ordering::Relaxed);
        let cluster_time = is_behind.then(|| self.context.clock.estimate_at(now));
        let mut sessions = self.context.sessions.lock();
        if let Some(Some(cluster_time)) = cluster_time {
            sessions.on_behind(now, cluster_time);
        }
        sessions.metrics.observe_entry(&outcome.events);
        for tube in &outcome.paused {
            sessions.on_tube_paused(tube);
        }
        let entry = AppliedEntry {
            term: position.term,
            machine,
            bodies: &*self.context.bodies,
            now,
        };
        sessions.on_entry_applied(&outcome.events, &entry);
        self.tracks_jobs = sessions.tracks_jobs();
        self.effects.merge(sessions.take_effects());
    }

    fn on_membership(&mut self, membership: &Membership) {
        self.context
            .storage_shares
            .set_nodes(membership.members.len());
        self.membership = membership.clone();
        self.update_orphan_periods();
    }

    fn on_state_discarded(&mut self) {
        self.context.with_sessions(|sessions| {
            if matches!(sessions.phase(), Phase::Open(_)) {
                sessions.fence(CloseReason::Fenced);
            }
        });
    }

    fn on_state_replaced(&mut self, machine: &Machine, _: Option<Position>) {
        self.context.storage_shares.on_state_replaced(machine);
        self.context.sharding.notifier.on_state_replaced();
        self.sync_puts_refused(machine);
        self.sync_level(machine);
        self.sync_routing_table(machine);
        let mut sessions = self.context.sessions.lock();
        sessions.on_snapshot_installed(machine);
        self.effects.merge(sessions.take_effects());
    }

    fn on_round_end(&mut self) {
        if !self.effects.is_empty() {
            let effects = std::mem::take(&mut self.effects);
            self.context.run_effects(effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use trellis_consensus::{Member, testing::MemoryState};
    use trellis_queue::Event;
    use trellis_types::{Epoch, IncarnationId, NodeId};

    use super::*;
    use crate::{DataPlane, NodeSettings, ServingState};

    /// A node can be drained in the moment after its cluster has formed or grown.
    #[test]
    fn sessions_orphan_reservations_from_the_entry_that_adds_a_second_member() {
        let settings = NodeSettings::default();
        let lease_ms = time::millis(settings.node_lease);
        let data_plane = DataPlane::new(NodeId(1), settings, Arc::new(MemoryState::new()));
        let mut observer = data_plane.apply_observer();
        for (count, expected) in [(1, 0), (2, lease_ms), (1, 0)] {
            let members = (1..=count).map(|id| (NodeId(id), Member::default()));
            observer.on_membership(&Membership {
                members: members.collect(),
                ..Membership::default()
            });
            let periods = data_plane.0.sessions.lock().orphan_periods;
            assert_eq!(periods.interrupted_ms, expected, "{count}");
        }
    }

    /// An entry's effects run at the end of its round. If they published the phase that was current
    /// when the entry was applied, a node that was fenced in between would report that it is
    /// serving.
    #[test]
    fn fencing_during_an_apply_round_is_not_undone_at_its_end() {
        let node = NodeId(1);
        let data_plane =
            DataPlane::new(node, NodeSettings::default(), Arc::new(MemoryState::new()));
        let (mut observer, context) = (data_plane.apply_observer(), data_plane.0.clone());
        let incarnation = IncarnationId {
            node,
            epoch: Epoch(1),
        };
        context.with_sessions(|sessions| sessions.begin_opening(incarnation));
        let outcome = Outcome {
            events: vec![Event::Opened(incarnation)],
            changes: Vec::new(),
            ..Outcome::default()
        };
        let position = Position {
            term: 1,
            leader: node,
            index: 1,
        };
        observer.on_applied(position, Timestamp(0), outcome, &Machine::new());
        context.with_sessions(|sessions| sessions.fence(CloseReason::Fenced));
        observer.on_round_end();

        assert!(matches!(
            *data_plane.serving_state().borrow(),
            ServingState::Closed { .. }
        ));
        assert_eq!(*context.phase.borrow(), Phase::Fenced);
        assert!(!data_plane.is_ready());
    }
}
