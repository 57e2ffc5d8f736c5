//! Records the end of an outage in the log, before any entry can fire the timers that came due
//! during it (ADR 0021).

use trellis_consensus::time;
use trellis_queue::{Feature, Machine};

use super::LeaderTask;

impl LeaderTask {
    /// Notices an outage in this term: no majority has acknowledged the leader for too long, or its
    /// own process was paused. This must precede each observation of the quorum, which would hide
    /// the gap.
    pub(super) fn detect_outage(&mut self) {
        if self.last_quorum_ack.age(time::now()) > self.context.settings.outage_min() {
            self.on_outage();
        }
    }

    pub(super) fn on_outage(&mut self) {
        let level = self.consensus.with_machine(Machine::feature_level);
        self.has_unrecorded_outage = Feature::OutageGrace.is_enabled_at(level);
    }

    /// Returns whether the state comes from another cluster, as after a restore. Its workers were
    /// not kept from a heartbeat, and its leases must end on time.
    pub(super) fn has_foreign_state(&self) -> bool {
        let members = self.consensus.membership().members;
        self.consensus.with_machine(|machine| {
            let mut nodes = machine.incarnations().map(|view| view.node);
            !nodes.any(|node| members.contains_key(&node))
        })
    }
}
