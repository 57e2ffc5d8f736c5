//! Describes a member's part in a join or replacement.
//!
//! A new member sends no reports until it has the state, so it is not live. If it were shown as
//! unreachable, an operator might restart it, and the transfer would begin again.

use trellis_consensus::{Member, Membership, SnapshotProgress};

use crate::{ClusterContext, health::contact::Contact};

/// Returns a phrase that follows the member's name, or `None` if there is nothing to explain.
pub(crate) fn describe(
    context: &ClusterContext,
    membership: &Membership,
    member: &Member,
    contact: &Contact,
) -> Option<String> {
    // Only the member itself and the leader know of a snapshot that it is receiving.
    let progress = if member.id == context.id() {
        own_copy_progress(context)
    } else {
        let snapshot = contact.heartbeat().map(|reply| reply.snapshot);
        snapshot.and_then(format_progress)
    };
    if progress.is_some() {
        return progress;
    }
    if contact.serves() {
        return None;
    }
    if !membership.is_voter(member.id) {
        return contact
            .runs()
            .then(|| "is joining; `trellis status` on it shows its progress".to_owned());
    }
    let mut members = membership.members.values();
    let new = members.find(|other| other.name == member.name && !membership.is_voter(other.id))?;
    Some(format!("is being replaced by node {}", new.id))
}

/// Describes the snapshot that this node is receiving.
pub(crate) fn own_copy_progress(context: &ClusterContext) -> Option<String> {
    format_progress(context.consensus.get()?.snapshot_progress())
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
