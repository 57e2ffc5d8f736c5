//! Collects this node's [incidents](crate::incidents).

use trellis_types::TubeName;

use super::{DataPlane, NodeContext};
use crate::incidents::IncidentReport;

impl DataPlane {
    /// Reports that this node may have kept a message of any queue from its worker, or a worker from settling one. The
    /// leader then records a cluster fault (ADR 0015).
    pub fn report_incident(&self) {
        self.0.incidents.lock().add();
    }

    /// Like [`Self::report_incident`], but only for the deliveries of one queue, which may belong to another group.
    pub fn report_queue_incident(&self, queue: &TubeName) {
        self.0.incidents.lock().add_for_queue(queue.clone());
    }
}

impl NodeContext {
    /// Returns the incident counts to report to a leader. The start of a drain and the start of a shutdown each count
    /// as one incident.
    pub(crate) fn incidents(&self) -> IncidentReport {
        let undelivered = std::mem::take(&mut self.sessions.lock().undelivered_leases);
        let mut incidents = self.incidents.lock();
        undelivered
            .into_iter()
            .for_each(|queue| incidents.add_for_queue(queue));
        let mut report = incidents.report();
        drop(incidents);
        report.total += u64::from(self.drain.borrow().is_some()) + u64::from(self.is_stopping());
        report
    }
}
