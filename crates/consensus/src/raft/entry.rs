//! The log entry, and its checksummed encoding for both the disk and the network.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use openraft::{EntryPayload, entry::RaftEntry, vote::RaftLeaderId};
use prost::Message;
use trellis_rpc::pb::{self, log_entry};
use trellis_types::Timestamp;

use super::{LeaderId, LogId, RaftMembership};
use crate::{Membership, Payload, Position};

/// The version of the encoding. Entries of any other version are rejected (design 13.3).
const VERSION: u32 = 1;
/// The protobuf tag of the checksum, a `fixed32` in field 1. That field comes first and covers all
/// bytes after it.
const CRC_TAG: u8 = 0x0d;
/// The length of the checksum field, including its tag.
const CRC_BYTES: usize = 5;

/// An entry of the Raft log.
///
/// The leader's log encodes an entry once, when it is appended. Replication and the followers' logs
/// reuse those bytes, and a decoded payload consists of slices of them.
#[derive(Clone)]
pub struct Entry {
    log_id: LogId,
    payload: EntryPayload<Payload, RaftMembership>,
    /// The cached encoding. It is set once the entry has been sealed or decoded.
    encoded: Option<Bytes>,
}

/// The reason why bytes could not be decoded as a log entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryDecodeError {
    /// The checksum is missing or does not match.
    #[error("a log entry has an invalid checksum")]
    Checksum,
    /// The entry has an encoding version that this binary does not support.
    #[error("a log entry has version {0}, but this binary supports version {VERSION}")]
    Version(u32),
    /// The protobuf message is malformed or incomplete, or its membership is invalid.
    #[error("cannot decode a log entry: {0}")]
    Content(String),
}

impl Entry {
    /// Creates a membership entry. Fails if a set of voters is empty or a voter is not a member.
    pub fn from_membership(position: Position, membership: &Membership) -> Result<Self, String> {
        let payload = EntryPayload::Membership(membership.to_raft()?);
        Ok(Self::new(position.into(), payload))
    }

    /// Creates an entry that carries commands.
    pub fn from_payload(position: Position, payload: Payload) -> Self {
        Self::new(position.into(), EntryPayload::Normal(payload))
    }

    pub fn position(&self) -> Position {
        self.log_id.into()
    }

    pub fn payload(&self) -> &EntryPayload<Payload, RaftMembership> {
        &self.payload
    }

    pub fn into_payload(self) -> EntryPayload<Payload, RaftMembership> {
        self.payload
    }

    /// Returns the encoded entry, and caches it for later calls and later clones. The payload
    /// becomes slices of the encoding, which releases its original buffers.
    pub fn seal(&mut self) -> Bytes {
        if let Some(encoded) = &self.encoded {
            return encoded.clone();
        }
        let encoded = self.encode();
        if let Ok(sealed) = Self::parse(encoded.clone()) {
            *self = sealed;
        }
        encoded
    }

    /// Returns the cached encoding, or encodes the entry without caching the result.
    pub fn to_bytes(&self) -> Bytes {
        self.encoded.clone().unwrap_or_else(|| self.encode())
    }

    /// Verifies the checksum and decodes the output of [`Self::seal`]. The payload consists of
    /// slices of `encoded`.
    pub fn decode(encoded: Bytes) -> Result<Self, EntryDecodeError> {
        let Some(([CRC_TAG, crc @ ..], rest)) = encoded.split_first_chunk::<CRC_BYTES>() else {
            return Err(EntryDecodeError::Checksum);
        };
        if crc32c::crc32c(rest) != u32::from_le_bytes(*crc) {
            return Err(EntryDecodeError::Checksum);
        }
        Self::parse(encoded)
    }

    fn encode(&self) -> Bytes {
        let payload = match &self.payload {
            EntryPayload::Blank => log_entry::Payload::Blank(pb::Blank {}),
            EntryPayload::Normal(payload) => log_entry::Payload::Commands(pb::Commands {
                timestamp: payload.timestamp.0,
                batches: payload.batches.clone(),
                leader_commands: payload.leader_commands.clone(),
            }),
            EntryPayload::Membership(membership) => {
                log_entry::Payload::Membership((&Membership::from(membership)).into())
            }
        };
        let message = pb::LogEntry {
            crc: 0, // The encoder omits a zero field. The real checksum is prepended below.
            version: VERSION,
            id: Some(Position::from(self.log_id).into()),
            payload: Some(payload),
        };
        let mut buffer = BytesMut::with_capacity(CRC_BYTES + message.encoded_len());
        buffer.put_u8(CRC_TAG);
        buffer.put_u32_le(0);
        message.encode_raw(&mut buffer);
        let crc = crc32c::crc32c(&buffer[CRC_BYTES..]);
        buffer[1..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        buffer.freeze()
    }

    /// Decodes an entry without verifying its checksum.
    fn parse(encoded: Bytes) -> Result<Self, EntryDecodeError> {
        let content_error = |reason: &str| EntryDecodeError::Content(reason.into());
        let message = pb::LogEntry::decode(encoded.clone())
            .map_err(|error| EntryDecodeError::Content(error.to_string()))?;
        if message.version != VERSION {
            return Err(EntryDecodeError::Version(message.version));
        }
        let position: Position = message
            .id
            .ok_or_else(|| content_error("no position"))?
            .into();
        let payload = match message.payload.ok_or_else(|| content_error("no payload"))? {
            log_entry::Payload::Blank(_) => EntryPayload::Blank,
            log_entry::Payload::Commands(commands) => EntryPayload::Normal(Payload {
                timestamp: Timestamp(commands.timestamp),
                batches: commands.batches,
                leader_commands: commands.leader_commands,
            }),
            log_entry::Payload::Membership(membership) => EntryPayload::Membership(
                Membership::from(membership)
                    .to_raft()
                    .map_err(EntryDecodeError::Content)?,
            ),
        };
        Ok(Self {
            log_id: position.into(),
            payload,
            encoded: Some(encoded),
        })
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
    type Payload = EntryPayload<Payload, RaftMembership>;

    fn new(log_id: LogId, payload: Self::Payload) -> Self {
        Self {
            log_id,
            payload,
            encoded: None,
        }
    }

    fn log_id_parts(&self) -> (&LeaderId, u64) {
        (&self.log_id.leader_id, self.log_id.index)
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        match &self.payload {
            EntryPayload::Membership(membership) => Some(membership.clone()),
            _ => None,
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.position(), self.payload)
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use trellis_types::NodeId;

    use super::*;
    use crate::raft::MemberInfo;

    fn position() -> LogId {
        Position {
            term: 3,
            leader: NodeId(u64::MAX),
            index: 1 << 40,
        }
        .into()
    }

    fn commands() -> Entry {
        let payload = Payload {
            timestamp: Timestamp(1_700_000_000_000),
            batches: vec![Bytes::from_static(b"one batch"), Bytes::new()],
            leader_commands: vec![Bytes::from_static(b"tick")],
        };
        Entry::new(position(), EntryPayload::Normal(payload))
    }

    fn membership() -> Entry {
        let member = MemberInfo {
            name: "a".into(),
            address: "a:1".into(),
        };
        let membership = openraft::Membership::new(
            vec![BTreeSet::from([NodeId(1)])],
            BTreeMap::from([(NodeId(1), member)]),
        );
        Entry::new(
            position(),
            EntryPayload::Membership(membership.expect("the membership is valid")),
        )
    }

    #[test]
    fn every_kind_of_entry_round_trips() {
        let blank = Entry::new(position(), EntryPayload::Blank);
        for entry in [blank, commands(), membership()] {
            let decoded = Entry::decode(entry.to_bytes()).expect("the encoding is valid");
            assert_eq!(decoded.log_id, entry.log_id);
            assert!(decoded.payload == entry.payload, "{decoded} is not {entry}");
        }
    }

    #[test]
    fn a_sealed_entry_shares_one_encoding() {
        let mut entry = commands();
        let bytes = entry.seal();
        assert_eq!(entry.seal().as_ptr(), bytes.as_ptr());
        assert_eq!(entry.clone().to_bytes().as_ptr(), bytes.as_ptr());
        let EntryPayload::Normal(payload) = &entry.payload else {
            panic!("the entry carries commands")
        };
        assert!(bytes.as_ptr_range().contains(&payload.batches[0].as_ptr()));
    }

    #[test]
    fn any_flipped_bit_or_truncation_is_detected() {
        let valid = commands().to_bytes();
        for bit in 0..valid.len() * 8 {
            let mut bytes = valid.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(
                Entry::decode(bytes.into()).is_err(),
                "bit {bit} went unnoticed"
            );
        }
        for length in 0..valid.len() {
            assert!(
                Entry::decode(valid.slice(..length)).is_err(),
                "{length} bytes passed"
            );
        }
    }
}
