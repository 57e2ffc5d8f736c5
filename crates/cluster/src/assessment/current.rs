//! The assessment that a node currently holds. The leader renews it with every round of reports.

use std::collections::BTreeSet;

use bytes::Bytes;
use tracing::{info, warn};
use trellis_api::assessment::{Assessment, VoterVerdict};
use trellis_consensus::{Consensus, time};

use super::{
    evidence::{self, Trial},
    self_check::own_warnings,
};
use crate::{ClusterContext, timeouts::STATUS_REPORT_AGE_MAX};

/// Returns the latest assessment. It is unknown if it is old, or if this node has no leader.
pub(crate) fn get(context: &ClusterContext) -> Assessment {
    if context.active_leader().is_none() {
        return unknown(context, "there is no leader");
    }
    let latest = context.assessment.latest.lock().clone();
    match latest {
        Some((assessment, at)) if time::since(at) <= STATUS_REPORT_AGE_MAX => assessment,
        _ => unknown(context, "the leader has made no recent assessment"),
    }
}

/// Returns an assessment in which no voter counts, with this node's own warnings.
pub(super) fn unknown(context: &ClusterContext, note: &str) -> Assessment {
    let membership = context.membership();
    let voters = membership
        .members
        .values()
        .filter(|member| membership.is_voter(member.id));
    let verdicts = voters.map(|member| VoterVerdict {
        node: member.id.to_string(),
        name: member.name.clone(),
        may_stop: member.id == context.id() && context.faults.quarantine_reason.get().is_some(),
        ..VoterVerdict::default()
    });
    let warnings = own_warnings(context).into_iter();
    Assessment {
        failure_tolerance: None,
        note: Some(note.to_owned()),
        voters: verdicts.collect(),
        warnings: warnings.map(|warning| warning.on(context.name())).collect(),
    }
}

/// Makes a new assessment from the latest reports.
pub(crate) fn renew(context: &ClusterContext, consensus: &Consensus) {
    adopt(
        context,
        evidence::assess(context, consensus, &Trial::default()),
    );
}

/// Handles the assessment in the leader's reply to a report.
pub(crate) fn on_report_reply(context: &ClusterContext, encoded: &[u8]) {
    adopt(context, decode(context, encoded));
}

/// Stores an assessment, and logs the warnings that have appeared or ended.
pub(super) fn adopt(context: &ClusterContext, assessment: Assessment) {
    let mut logged = context.assessment.logged.lock();
    let mut active = BTreeSet::new();
    for warning in &assessment.warnings {
        let key = (warning.name.clone(), warning.node.clone());
        if !logged.contains(&key) {
            warn!("{warning}");
        }
        active.insert(key);
    }
    for (name, node) in logged.difference(&active) {
        info!("{name} on {node} is no longer reported");
    }
    *logged = active;
    drop(logged);
    *context.assessment.latest.lock() = Some((assessment, time::now()));
}

pub(crate) fn encode(assessment: &Assessment) -> Bytes {
    serde_json::to_vec(assessment)
        .expect("an assessment has no map with invalid keys")
        .into()
}

pub(super) fn decode(context: &ClusterContext, encoded: &[u8]) -> Assessment {
    serde_json::from_slice(encoded)
        .unwrap_or_else(|_| unknown(context, "the leader's assessment cannot be read"))
}
