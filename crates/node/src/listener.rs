use std::sync::Arc;

use trellis_consensus::{Listener, Membership, Position};
use trellis_queue::{LEVEL_3, LEVEL_4, Machine, Outcome, managed::Totals};
use trellis_types::Timestamp;

use crate::{
    Core,
    core::Inner,
    groups::let_go_of_plain_clients,
    origin::{Effects, Heard, Phase},
};

/// Hears what this node applies and answers its own sessions from it. Made by
/// [`Core::listener`](crate::Core::listener).
pub struct CoreListener {
    core: Arc<Inner>,
    /// Kept until the round is over: one write per connection and round.
    effects: Effects,
    puts_refused: bool,
    level: u32,
}

impl CoreListener {
    pub(crate) fn new(core: Arc<Inner>) -> Self {
        Self {
            core,
            effects: Effects::default(),
            puts_refused: false,
            level: 0,
        }
    }

    /// While the cluster refuses puts, those of this node's clients are refused here: in the log they
    /// would fill the disks that are to be spared.
    fn hear_of_puts(&mut self, machine: &Machine) {
        let refused = machine.server().puts_refused;
        if refused != self.puts_refused {
            self.puts_refused = refused;
            self.core.origin.lock().puts_refused = refused;
        }
    }
}

impl CoreListener {
    fn hear_of_level(&mut self, machine: &Machine) {
        let level = machine.feature_level();
        if std::mem::replace(&mut self.level, level) != level {
            let outbound = &mut self.core.origin.lock().outbound;
            outbound.identifies_workers = level >= LEVEL_3;
            outbound.has_orphans = level >= LEVEL_4;
        }
    }

    /// Clients that came when there was only one group connect again.
    fn hear_of_groups(&self, machine: &Machine) {
        if machine.routing_version() != self.core.groups.version()
            && self.core.groups.learn(machine)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(let_go_of_plain_clients(Core(self.core.clone())));
        }
    }
}

impl Listener for CoreListener {
    fn applied(&mut self, position: Position, _: Timestamp, outcome: Outcome, machine: &Machine) {
        self.hear_of_puts(machine);
        self.hear_of_level(machine);
        self.hear_of_groups(machine);
        // A starting node replays entries that it has logged before.
        if (outcome.counted != Totals::default()
            || !outcome.timings.is_empty()
            || outcome.excused > 0)
            && (self.core.leading.lock().is_some()
                || matches!(*self.core.phase.borrow(), Phase::Open(_)))
        {
            let mut metrics = self.core.queue_metrics.lock();
            metrics.totals = metrics.totals.plus(&outcome.counted);
            metrics.excused += outcome.excused;
            metrics.observe(&outcome.timings, machine);
            drop(metrics);
            let mut log = self.core.discards.lock();
            for (queue, job, reason) in outcome.discarded {
                log.add(queue, job, reason);
            }
        }
        if outcome.events.is_empty() {
            return;
        }
        let now = crate::now();
        let mut origin = self.core.origin.lock();
        origin.metrics.entry(&outcome.events);
        let heard = Heard {
            term: position.term,
            machine,
            bodies: &*self.core.bodies,
            now,
        };
        origin.applied(&outcome.events, &heard);
        self.effects.add(origin.take_effects());
    }

    fn membership(&mut self, _: &Membership) {}

    fn replaced(&mut self, machine: &Machine, _: Option<Position>) {
        self.hear_of_puts(machine);
        self.hear_of_level(machine);
        self.hear_of_groups(machine);
        let mut origin = self.core.origin.lock();
        origin.replaced(machine);
        self.effects.add(origin.take_effects());
    }

    fn round_over(&mut self) {
        if !self.effects.is_empty() {
            let effects = std::mem::take(&mut self.effects);
            self.core.perform(effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use trellis_consensus::memory::MemoryState;
    use trellis_queue::Event;
    use trellis_types::{NodeId, OriginId, Run};

    use super::*;
    use crate::{CloseReason, Core, DoorState, NodeSettings, origin::Phase};

    /// Found on paper: "open" was kept for the end of the round, and published over a fence that had
    /// come meanwhile. The node was ready, and closed every client at once.
    #[test]
    fn a_fence_between_an_entry_and_the_end_of_its_round_stays() {
        let node = NodeId(1);
        let core = Core::new(node, NodeSettings::default(), Arc::new(MemoryState::new()));
        let (mut listener, inner) = (core.listener(), core.0.clone());
        let origin = OriginId { node, run: Run(1) };
        inner.with_origin(|own| own.opening(origin));
        let outcome = Outcome {
            events: vec![Event::Opened(origin)],
            changes: Vec::new(),
            ..Outcome::default()
        };
        let position = Position {
            term: 1,
            leader: node,
            index: 1,
        };
        listener.applied(position, Timestamp(0), outcome, &Machine::new());
        inner.with_origin(|own| own.fence(CloseReason::Fenced));
        listener.round_over();

        assert!(matches!(*core.doors().borrow(), DoorState::Closed { .. }));
        assert_eq!(*inner.phase.borrow(), Phase::Fenced);
        assert!(!core.is_ready());
    }
}
