//! The leader's verdicts, as every node knows them.

use std::{collections::BTreeMap, fmt, time::Duration};

use trellis_consensus::time;
use trellis_rpc::pb::{self, slow_node::Symptom};
use trellis_types::NodeId;

/// A new leader starts from the verdicts of its predecessor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdicts {
    pub(crate) slow: BTreeMap<NodeId, Evidence>,
    /// The leaders that have resigned since a majority was last prompt, oldest first.
    pub(crate) resigned: Vec<NodeId>,
    /// The term in which the last of `resigned` asks to be replaced.
    pub(crate) resigning_term: Option<u64>,
}

/// The longest of the delays that the leader measures for a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Evidence {
    pub(crate) delay: Duration,
    pub(crate) symptom: Symptom,
}

impl Verdicts {
    /// Whether `node` should leave leadership to others. Of the leaders that resigned, only the
    /// latest `minority` are suspected, so that a majority of candidates remains.
    pub(crate) fn suspects(&self, node: NodeId, minority: usize) -> bool {
        let mut latest = self.resigned.iter().rev().take(minority);
        self.slow.contains_key(&node) || latest.any(|resigned| *resigned == node)
    }
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.delay.as_millis();
        match self.symptom {
            Symptom::Responding => write!(f, "it answers heartbeats after {ms} ms"),
            Symptom::Receiving => write!(f, "it receives entries {ms} ms late"),
            Symptom::Applying => write!(f, "it applies entries {ms} ms late"),
            Symptom::Syncing => write!(f, "it syncs entries {ms} ms late"),
            Symptom::Forwarding => write!(f, "its commands reach the leader after {ms} ms"),
        }
    }
}

impl From<Verdicts> for pb::LifelineReply {
    fn from(verdicts: Verdicts) -> Self {
        let slow = verdicts.slow.iter().map(|(node, evidence)| pb::SlowNode {
            node: node.0,
            delay_ms: time::millis(evidence.delay),
            symptom: evidence.symptom.into(),
        });
        Self {
            slow: slow.collect(),
            resigned: verdicts.resigned.iter().map(|node| node.0).collect(),
            resigning_term: verdicts.resigning_term.unwrap_or_default(),
        }
    }
}

impl From<pb::LifelineReply> for Verdicts {
    fn from(reply: pb::LifelineReply) -> Self {
        let slow = reply.slow.iter().map(|slow| {
            let (delay, symptom) = (Duration::from_millis(slow.delay_ms), slow.symptom());
            (NodeId(slow.node), Evidence { delay, symptom })
        });
        Self {
            slow: slow.collect(),
            resigned: reply.resigned.into_iter().map(NodeId).collect(),
            resigning_term: Some(reply.resigning_term).filter(|term| *term > 0),
        }
    }
}
