//! Collects this node's [incidents](crate::incidents).

use trellis_cluster::DataPlaneControl;
use trellis_rpc::pb;
use trellis_types::TubeName;

use super::DataPlane;

impl DataPlane {
    /// Reports that this node may have kept a message of any queue from its worker, or a worker
    /// from settling one. The leader then records a cluster fault (ADR 0015).
    pub fn report_incident(&self) {
        self.0.incidents.lock().add();
    }

    /// Like [`Self::report_incident`], but only for the deliveries of one queue, which may belong
    /// to another group.
    pub fn report_queue_incident(&self, queue: &TubeName) {
        self.0.incidents.lock().add_for_queue(queue.clone());
    }

    /// Returns the reply to a probe from another group.
    pub(crate) fn probe_reply(&self) -> pb::ProbeReply {
        let incarnation = self.incarnation().unwrap_or_default();
        let incidents = self.0.incidents();
        pb::ProbeReply {
            // The link service fills these in.
            cluster_high: 0,
            cluster_low: 0,
            feature_level: None,
            node: incarnation.node.0,
            epoch: incarnation.epoch.0,
            incidents: incidents.total,
            queue_incidents: incidents.queues,
        }
    }
}
