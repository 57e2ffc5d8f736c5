//! Checks whether this node's state is recent enough to describe the cluster in metrics.

use trellis_consensus::{Consensus, time};

use super::leader_positions::LeaderPosition;
use crate::ClusterContext;

/// Whether this node has applied what the leader had a few seconds ago, and is not quarantined.
pub(crate) fn is_up_to_date(context: &ClusterContext) -> bool {
    let Some(consensus) = context.consensus.get() else {
        return false;
    };
    if context.faults.quarantine_reason.get().is_some() {
        return false;
    }
    let latest = leader_position(context, consensus);
    let applied = *consensus.applied().borrow();
    let now = time::now();
    latest.is_some_and(|position| position.confirms(applied, now))
        || context.leader_positions.lock().confirm(applied, now)
}

/// Remembers the leader's position. It is called after each report.
pub(super) fn track_leader(context: &ClusterContext, consensus: &Consensus) {
    if let Some(position) = leader_position(context, consensus) {
        context.leader_positions.lock().record(position);
    }
}

fn leader_position(context: &ClusterContext, consensus: &Consensus) -> Option<LeaderPosition> {
    let leader = context.active_leader()?;
    if leader == context.id() {
        // A new leader has every committed entry, but does not know yet which ones are committed.
        return Some(LeaderPosition {
            at: time::now(),
            index: consensus.last_log()?.index,
        });
    }
    let (report, age) = context.member_table.get(leader)?;
    Some(LeaderPosition {
        at: time::now().checked_sub(age)?,
        // A report counts only committed entries as flushed.
        index: report.applied.max(report.durable.flushed),
    })
}
