//! What is written to a log at once, by whoever makes one or changes whose it is.

use bytes::Bytes;
use trellis_consensus::Position;
use trellis_consensus::raft::{LeaderId, RaftVote};
use trellis_types::NodeId;

use super::{LogOp, names};
use crate::codec;

/// An empty log that begins behind `position`: all before it lies in the state, and `node` has voted in
/// no later term.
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

/// Appends `frames`, of which the last is at `last`, and commits them. They make the leader of `last` the only voter.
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

/// `node` has stood for election in `term`, and nobody has voted for it.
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
