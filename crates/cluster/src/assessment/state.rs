//! What a node remembers for assessments. No lock but `guard_turn` is held while another is taken.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use parking_lot::Mutex;
use trellis_api::assessment::{Assessment, Warning};
use trellis_consensus::time;
use trellis_rpc::pb::SelfCheck;
use trellis_types::NodeId;

use super::differences::Differences;

/// A part of a node that can find what would break the next start or repair.
pub trait Inspector: Send + Sync + 'static {
    /// Returns the current findings. It is called for every report, so it must not block.
    fn warnings(&self) -> Vec<Warning>;

    /// Returns the names and values of the security settings that must be equal on all nodes. The
    /// values appear in the status, so they must not be secret.
    fn security_settings(&self) -> Vec<(String, String)> {
        Vec::new()
    }

    /// Updates the findings because a guard has asked, for example by reading files. It may block
    /// briefly.
    fn refresh(&self) {}
}

/// This node's latest attempt to open a new connection to another voter.
#[derive(Clone, Debug)]
pub(super) struct ConnectionProbe {
    pub(super) started_at: Instant,
    pub(super) error: Option<String>,
}

#[derive(Default)]
pub(crate) struct AssessmentState {
    pub(crate) inspectors: Mutex<Vec<Arc<dyn Inspector>>>,
    pub(super) probes: Mutex<BTreeMap<NodeId, ConnectionProbe>>,
    /// The latest self-check of each member and its arrival.
    pub(super) self_checks: Mutex<BTreeMap<NodeId, (SelfCheck, Instant)>>,
    /// The latest assessment that this node has made or received, and when.
    pub(super) latest: Mutex<Option<(Assessment, Instant)>>,
    pub(super) differences: Mutex<Differences>,
    /// The kind and the node of each current warning that has been logged.
    pub(super) logged: Mutex<BTreeSet<(String, String)>>,
    /// Guards take turns, so that two draining nodes do not each rely on the other.
    pub(super) guard_turn: tokio::sync::Mutex<()>,
}

impl AssessmentState {
    pub(crate) fn inspector_warnings(&self) -> Vec<Warning> {
        let inspectors = self.inspectors.lock().clone();
        inspectors
            .iter()
            .flat_map(|inspector| inspector.warnings())
            .collect()
    }

    pub(crate) fn record_self_check(&self, node: NodeId, check: Option<SelfCheck>) {
        if let Some(check) = check {
            self.self_checks.lock().insert(node, (check, time::now()));
        }
    }

    pub(super) fn has_reported_impairment(&self, node: NodeId) -> bool {
        let checks = self.self_checks.lock();
        matches!(checks.get(&node), Some((check, _)) if check.impairment.is_some())
    }
}
