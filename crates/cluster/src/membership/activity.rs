//! Describes a member's part in a join or replacement.
//!
//! A new member sends no reports until it has the state, so it is not live. If it were shown as
//! unreachable, an operator might restart it, and the transfer would begin again.

use trellis_consensus::{HeartbeatReply, Member, Membership, SnapshotProgress, time};
use trellis_types::NodeId;

use super::probe::is_live;
use crate::{ClusterContext, timeouts::STATUS_REPORT_AGE_MAX};

/// Returns a phrase that follows the member's name, or `None` if there is nothing to explain.
pub(crate) fn describe(
    context: &ClusterContext,
    membership: &Membership,
    member: &Member,
) -> Option<String> {
    if let Some(progress) = copy_progress(context, member.id) {
        return Some(progress);
    }
    if is_live(context, member.id) {
        return None;
    }
    if !membership.is_voter(member.id) {
        return responds(context, member.id)
            .then(|| "is joining; `trellis status` on it shows its progress".to_owned());
    }
    let mut members = membership.members.values();
    let new = members.find(|other| other.name == member.name && !membership.is_voter(other.id))?;
    Some(format!("is being replaced by node {}", new.id))
}

/// Describes the snapshot that `node` is receiving. Only that node and the leader know it.
pub(crate) fn copy_progress(context: &ClusterContext, node: NodeId) -> Option<String> {
    let progress = if node == context.id() {
        context.consensus.get()?.snapshot_progress()
    } else {
        recent_heartbeat(context, node)?.snapshot?
    };
    format_progress(progress)
}

/// Whether `node` has answered a recent heartbeat, or the latest probe of absent members.
pub(super) fn responds(context: &ClusterContext, node: NodeId) -> bool {
    recent_heartbeat(context, node).is_some()
        || context
            .member_probes
            .lock()
            .get(&node)
            .is_some_and(|probe| probe.responds)
}

fn recent_heartbeat(context: &ClusterContext, node: NodeId) -> Option<HeartbeatReply> {
    let reply = context.consensus.get()?.last_heartbeat(node)?;
    (time::since(reply.sent_at) <= reply.round_trip + STATUS_REPORT_AGE_MAX).then_some(reply)
}

fn format_progress(progress: SnapshotProgress) -> Option<String> {
    const MB: u64 = 1_000_000;
    if progress.is_installing {
        return Some("is loading the state that it has copied".to_owned());
    }
    let copied = progress.copied_bytes / MB;
    let total = progress.total_bytes.div_ceil(MB);
    (total > 0).then(|| format!("is copying the state: {copied} of {total} MB"))
}
