//! Protects committed entries from a leader that lacks them.
//!
//! Raft assumes that disks lose nothing. If a node silently loses the end of its log, it can form a
//! majority with a lagging node and elect a leader that lacks committed entries. Only a node that
//! still has those entries can notice. openraft does not check for this, so [`CommitGuard`] checks
//! appends, heartbeats and snapshots before they are passed to openraft.

use std::sync::Arc;

use openraft::{Raft, async_runtime::watch::WatchReceiver};
use tonic::Status;

use crate::{
    Position, StateStore,
    raft::{LogId, RaftVote, StateMachine, TypeConfig},
    status::stopped_status,
};

/// Compares the log IDs in a leader's request with the last entry that this node knows to be
/// committed.
#[derive(Clone)]
pub(crate) struct CommitGuard {
    pub(crate) raft: Raft<TypeConfig, StateMachine>,
    pub(crate) store: Arc<dyn StateStore>,
    /// The last committed entry according to this node's disk at startup. openraft's metrics are
    /// empty until its task runs.
    pub(crate) committed_at_start: Option<LogId>,
}

impl CommitGuard {
    /// Rejects a request from the leader with this `vote`, and quarantines this node, if one of the
    /// leader's log IDs `ids` proves that its log lacks a committed entry.
    pub(crate) async fn check(
        &self,
        vote: RaftVote,
        ids: impl Iterator<Item = LogId>,
    ) -> Result<(), Status> {
        let local_committed = self.raft.data_metrics().borrow_watched().local_committed;
        let conflict = local_committed
            .max(self.committed_at_start)
            .and_then(|committed| {
                let mut ids = ids;
                Some((committed, ids.find(|id| contradicts(*id, committed))?))
            });
        let Some((committed, conflicting)) = conflict else {
            return Ok(());
        };
        // A deposed leader may have entries that were never committed. That is no data loss, and
        // openraft rejects its request anyway.
        let is_current = self
            .raft
            .with_raft_state(move |state| vote >= *state.vote_ref());
        if !is_current.await.map_err(stopped_status)? {
            return Ok(());
        }
        let reason = format!(
            "the cluster has lost committed entries that this node still has: entry {} is committed, but the leader's \
             log has entry {}",
            Position::from(committed),
            Position::from(conflicting),
        );
        self.store.on_lost_commits(&reason);
        Err(Status::data_loss(reason))
    }
}

/// Returns whether no log can contain both entries. Within one log, IDs increase with the index.
fn contradicts(a: LogId, b: LogId) -> bool {
    a.cmp(&b) != a.index.cmp(&b.index)
}

#[cfg(test)]
mod tests {
    use trellis_types::NodeId;

    use super::*;

    #[test]
    fn entries_contradict_each_other_if_terms_and_indexes_disagree() {
        let id = |term, index| {
            LogId::from(Position {
                term,
                leader: NodeId(1),
                index,
            })
        };
        for (term, index, expected) in [
            (1, 9, false),
            (2, 9, false),
            (2, 10, false),
            (2, 11, false),
            (3, 11, false),
            (3, 9, true),
            (3, 10, true),
            (1, 10, true),
            (1, 11, true),
        ] {
            assert_eq!(
                contradicts(id(term, index), id(2, 10)),
                expected,
                "{term}/{index}"
            );
        }
    }
}
