//! Tracks which of the leader's messages each member has acknowledged, to confirm read indexes.
//!
//! A read is linearizable only if a majority acknowledges a message that the leader sent after the
//! read began. A leader that was paused may find old responses in its sockets, although another
//! node has been elected. openraft infers from log positions which request a response belongs to.
//! The network layer knows the request, and records its term and send time here. See design 6.2
//! and 15.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::time::Instant;
use trellis_types::NodeId;

use crate::HeartbeatReply;

#[derive(Default)]
pub(crate) struct AckTracker {
    /// For each member, the term and send time of the latest message that it has acknowledged.
    latest: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
    /// For each member, the latest reply to a heartbeat, if that reported its progress.
    pub(crate) heartbeats: Mutex<BTreeMap<NodeId, Option<HeartbeatReply>>>,
}

impl AckTracker {
    /// Records that `member` acknowledged a message that was sent at `sent_at` in `term`.
    pub(crate) fn record(&self, member: NodeId, term: u64, sent_at: Instant) {
        let mut acks = self.latest.lock();
        let latest = acks.entry(member).or_insert((term, sent_at));
        *latest = (*latest).max((term, sent_at));
    }

    /// Returns whether a majority of each set in `voters` has acknowledged a message that was sent
    /// in `term`, at or after `since`. The leader `me` counts as having acknowledged.
    pub(crate) fn has_majority<'a>(
        &self,
        voters: impl IntoIterator<Item = &'a BTreeSet<NodeId>>,
        me: NodeId,
        term: u64,
        since: Instant,
    ) -> bool {
        let acks = self.latest.lock();
        let has_acked = |member: &NodeId| {
            *member == me
                || acks
                    .get(member)
                    .is_some_and(|(ack_term, sent_at)| *ack_term == term && *sent_at >= since)
        };
        voters.into_iter().all(|node_set| {
            node_set.iter().filter(|member| has_acked(member)).count() > node_set.len() / 2
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ME: NodeId = NodeId(1);

    fn node_set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// After a pause, the leader may receive responses to messages that it sent before the pause.
    /// They must not confirm a read that began after it.
    #[test]
    fn only_messages_sent_after_the_read_began_confirm_it() {
        let (acks, read_start) = (AckTracker::default(), Instant::now());
        let (before, after) = (
            read_start - Duration::from_secs(3),
            read_start + Duration::from_millis(1),
        );
        let voters = [node_set(&[1, 2, 3])];
        acks.record(NodeId(2), 5, before);
        acks.record(NodeId(3), 5, before);
        assert!(!acks.has_majority(&voters, ME, 5, read_start));
        acks.record(NodeId(3), 5, after);
        assert!(acks.has_majority(&voters, ME, 5, read_start));
        assert!(
            !acks.has_majority(&voters, ME, 6, read_start),
            "the acknowledgements belong to an earlier term"
        );
        acks.record(NodeId(3), 5, before);
        assert!(
            acks.has_majority(&voters, ME, 5, read_start),
            "a late response to an older message changes nothing"
        );
    }

    #[test]
    fn a_joint_membership_needs_acks_from_both_sets() {
        let (acks, read_start) = (AckTracker::default(), Instant::now());
        let voters = [node_set(&[1, 2, 3]), node_set(&[1, 4, 5])];
        acks.record(NodeId(2), 1, read_start);
        assert!(!acks.has_majority(&voters, ME, 1, read_start));
        acks.record(NodeId(5), 1, read_start);
        assert!(acks.has_majority(&voters, ME, 1, read_start));
    }

    #[test]
    fn a_single_voter_is_its_own_majority() {
        let (acks, read_start) = (AckTracker::default(), Instant::now());
        assert!(acks.has_majority(&[node_set(&[1])], ME, 1, read_start));
        assert!(
            !acks.has_majority(&[node_set(&[2])], ME, 1, read_start),
            "a removed leader does not count toward the majority"
        );
    }
}
