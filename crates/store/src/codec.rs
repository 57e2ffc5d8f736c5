//! Converts Raft entries, votes, log IDs, memberships and jobs to and from their protobuf encoding
//! on disk.

use std::io;

use prost::Message;
use trellis_consensus::raft::{Entry, LeaderId, LogId, RaftVote};
use trellis_consensus::{Membership, Position};
use trellis_queue::{JobRow, Row};
use trellis_rpc::{codec::decode_row, pb};
use trellis_types::NodeId;

/// Decodes a log entry and verifies its checksum.
pub(crate) fn decode_entry(frame: bytes::Bytes) -> io::Result<Entry> {
    Entry::decode(frame).map_err(invalid_data)
}

/// Decodes a row of the jobs' column family.
pub(crate) fn decode_job(row: &[u8]) -> io::Result<JobRow> {
    match decode_row(row).map_err(invalid_data)? {
        Row::Job(job) => Ok(job),
        other => Err(invalid_data(format!(
            "unexpected row {:?} among the jobs",
            other.key()
        ))),
    }
}

pub(crate) fn log_id(entry: &Entry) -> LogId {
    entry.position().into()
}

pub(crate) fn index(entry: &Entry) -> u64 {
    entry.position().index
}

pub(crate) fn encode_log_id(id: &LogId) -> Vec<u8> {
    encode_position(Position::from(*id))
}

pub(crate) fn decode_log_id(value: &[u8]) -> io::Result<LogId> {
    decode_position(value).map(LogId::from)
}

pub(crate) fn encode_position(position: Position) -> Vec<u8> {
    pb::LogId::from(position).encode_to_vec()
}

pub(crate) fn decode_position(value: &[u8]) -> io::Result<Position> {
    pb::LogId::decode(value)
        .map(Position::from)
        .map_err(invalid_data)
}

pub(crate) fn encode_vote(vote: &RaftVote) -> Vec<u8> {
    pb::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id.0,
        committed: vote.committed,
    }
    .encode_to_vec()
}

pub(crate) fn decode_vote(value: &[u8]) -> io::Result<RaftVote> {
    let vote = pb::Vote::decode(value).map_err(invalid_data)?;
    let leader_id = LeaderId {
        term: vote.term,
        node_id: NodeId(vote.node),
    };
    Ok(RaftVote {
        leader_id,
        committed: vote.committed,
    })
}

pub(crate) fn encode_membership(membership: &Membership) -> Vec<u8> {
    pb::Membership::from(membership).encode_to_vec()
}

pub(crate) fn decode_membership(value: &[u8]) -> io::Result<Membership> {
    pb::Membership::decode(value)
        .map(Membership::from)
        .map_err(invalid_data)
}

/// Returns an `InvalidData` error. Throughout this crate, that kind means that stored or received
/// data is damaged.
pub(crate) fn invalid_data(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
