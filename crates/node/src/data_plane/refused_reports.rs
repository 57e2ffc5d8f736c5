//! Records the failure reports that plain tubes have refused, and passes them to the other nodes.

use std::collections::BTreeSet;

use trellis_queue::Machine;
use trellis_types::TubeName;

use super::DataPlane;
use crate::tasks::stats::share_totals;

impl DataPlane {
    /// Records a failure report for a plain tube, here and on the members that respond. Does
    /// nothing for a managed queue.
    pub async fn record_refused_report(&self, tube: &TubeName) {
        self.expire_refused_reports();
        let clock = self.cluster_time().unwrap_or_default();
        let is_new = self.with_machine(|machine| {
            let now = clock.max(machine.now());
            is_own_plain_tube(machine, tube) && self.0.refused_reports.lock().record(tube, now)
        });
        if let (Some(true), Some(running)) = (is_new, self.0.running.get()) {
            share_totals(&self.0, running).await;
        }
    }

    /// Returns the plain tubes that have refused a failure report within the last hour. They may
    /// have disappeared since. [`Self::count_workers`] fetches those that this node has missed.
    pub fn tubes_with_refused_reports(&self) -> BTreeSet<TubeName> {
        self.expire_refused_reports();
        self.0.refused_reports.lock().tubes().cloned().collect()
    }

    pub(super) fn expire_refused_reports(&self) {
        let clock = self.cluster_time().unwrap_or_default();
        self.with_machine(|machine| {
            let now = clock.max(machine.now());
            let mut reports = self.0.refused_reports.lock();
            reports.expire(now, |tube| is_own_plain_tube(machine, tube));
        });
    }
}

fn is_own_plain_tube(machine: &Machine, tube: &TubeName) -> bool {
    let table = machine.routing();
    !machine.is_queue(tube) && table.is_none_or(|table| table.owner(tube) == machine.group())
}
