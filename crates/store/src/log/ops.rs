//! The log operations with which a restore and a recovery create a new cluster, without running
//! Raft.

use bytes::Bytes;
use trellis_consensus::Position;
use trellis_consensus::raft::{LeaderId, RaftVote};
use trellis_types::NodeId;

use super::{LogOp, names};
use crate::codec;

/// Returns the operations that initialize an empty log after `position`, for a state that includes
/// everything up to there. `node` votes for itself in that position's term.
pub(crate) fn empty_log_ops(position: Position, node: NodeId) -> [LogOp<'static>; 3] {
    let encoded = codec::encode_position(position);
    [
        self_vote_op(position.term, node),
        LogOp::SetValue {
            name: names::PURGED,
            value: encoded.clone(),
        },
        LogOp::SetValue {
            name: names::COMMITTED,
            value: encoded,
        },
    ]
}

/// Returns the operations that append `frames` and mark them as committed. `last` is the position
/// of the last frame, and its leader votes for itself in that term.
pub(crate) fn forced_commit_ops(last: Position, frames: &[Bytes]) -> Vec<LogOp<'_>> {
    let first = last.index + 1 - frames.len() as u64;
    let puts = (first..).zip(frames);
    let mut ops = vec![self_vote_op(last.term, last.leader)];
    ops.extend(puts.map(|(index, frame)| LogOp::Put { index, frame }));
    ops.push(LogOp::SetValue {
        name: names::COMMITTED,
        value: codec::encode_position(last),
    });
    ops
}

/// Returns the operation that stores `node`'s vote for itself in `term`, as a candidate that has
/// not won yet.
fn self_vote_op(term: u64, node: NodeId) -> LogOp<'static> {
    let vote = RaftVote {
        leader_id: LeaderId {
            term,
            node_id: node,
        },
        committed: false,
    };
    LogOp::SetValue {
        name: names::VOTE,
        value: codec::encode_vote(&vote),
    }
}
