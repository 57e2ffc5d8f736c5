//! What is written to a log at once, by whoever makes one or changes whose it is.

use bytes::Bytes;
use trellis_consensus::Position;
use trellis_consensus::raft::{LeaderId, VoteOf};
use trellis_types::NodeId;

use super::{Step, names};
use crate::codec;

/// An empty log that begins behind `position`: all before it lies in the state, and `node` has voted in
/// no later term.
pub(crate) fn behind(position: Position, node: NodeId) -> [Step<'static>; 3] {
    let at = codec::encode_position(position);
    [
        vote(position.term, node),
        Step::Name {
            name: names::PURGED,
            value: at.clone(),
        },
        Step::Name {
            name: names::COMMITTED,
            value: at,
        },
    ]
}

/// Appends `frames`, of which the last is at `last`, and commits them. They make the leader of `last` the only voter.
pub(crate) fn alone(last: Position, frames: &[Bytes]) -> Vec<Step<'_>> {
    let first = last.index + 1 - frames.len() as u64;
    let puts = (first..).zip(frames);
    let mut steps = vec![vote(last.term, last.leader)];
    steps.extend(puts.map(|(index, frame)| Step::Put { index, frame }));
    steps.push(Step::Name {
        name: names::COMMITTED,
        value: codec::encode_position(last),
    });
    steps
}

/// `node` has stood for election in `term`, and nobody has voted for it.
fn vote(term: u64, node: NodeId) -> Step<'static> {
    let vote = VoteOf {
        leader_id: LeaderId {
            term,
            node_id: node,
        },
        committed: false,
    };
    Step::Name {
        name: names::VOTE,
        value: codec::encode_vote(&vote),
    }
}
