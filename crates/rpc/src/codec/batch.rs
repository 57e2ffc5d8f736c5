//! Encodes, validates and decodes batches of client commands.
//!
//! A batch is the protobuf message `Batch`, written by hand so that its header has a fixed layout.
//! A node can then append commands to one buffer and fill in the header last, and the leader can
//! validate the batch without decoding the commands. The same bytes go to the leader and into the
//! log (design 5).
//!
//! ```text
//! offset  0    5      10    19     28   37
//!         crc  level  node  epoch  seq  items...
//! ```
//!
//! Each header field is a one-byte tag and a little-endian integer. The CRC-32C covers everything
//! from offset 5.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};
use trellis_queue::{
    Batch, BatchItem, Command, FEATURE_LEVEL, Feature, SERVING_LEVEL, managed::BulkOperation,
};
use trellis_types::{Epoch, IncarnationId, NodeId, limits};

use super::item;

// The tags of the header fields (protobuf fields 1 to 5), and the offsets of those tags.
const CRC_TAG: u8 = 0x0d;
const LEVEL_TAG: u8 = 0x15;
const NODE_TAG: u8 = 0x19;
const EPOCH_TAG: u8 = 0x21;
const SEQ_TAG: u8 = 0x29;
const LEVEL_OFFSET: usize = 5;
const NODE_OFFSET: usize = 10;
const EPOCH_OFFSET: usize = 19;
const SEQ_OFFSET: usize = 28;
const HEADER_BYTES: usize = 37;
/// The tag of field 15, which holds an item.
const ITEM_TAG: u8 = 0x7a;

/// The reason why bytes are not a valid batch or leader command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The header is malformed, or the rest is not a sequence of complete items.
    #[error("invalid batch: {0}")]
    Layout(&'static str),
    #[error("checksum {found:08x} instead of {expected:08x}")]
    Checksum {
        /// The checksum in the header.
        expected: u32,
        /// The checksum of the received bytes.
        found: u32,
    },
    /// The batch requires a feature level that this binary does not support.
    #[error("feature level {0} is not supported")]
    UnsupportedLevel(u32),
    /// The batch has more than [`limits::BATCH_COMMANDS_MAX`] items.
    #[error("{0} commands in one batch")]
    TooManyItems(usize),
    /// A leader command is not valid protobuf, or is unknown to this binary.
    #[error("undecodable: {0}")]
    Undecodable(String),
}

/// The identity and size of a batch that has passed [`check_batch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// The incarnation that sent the batch.
    pub incarnation: IncarnationId,
    /// The batch's sequence number within that incarnation.
    pub seq: u64,
    /// The number of commands in the batch.
    pub commands: usize,
}

/// Builds a batch incrementally. Each command is encoded once, directly into the buffer that is
/// sent to the leader.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    buffer: BytesMut,
    commands: usize,
    /// The feature level that the commands need.
    level: u32,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl BatchBuilder {
    pub fn new() -> Self {
        Self {
            buffer: BytesMut::new(),
            commands: 0,
            level: SERVING_LEVEL,
        }
    }

    /// Appends a command. The caller must enforce [`limits::BATCH_COMMANDS_MAX`] and
    /// [`limits::BATCH_BYTES_MAX`], except that a single command may exceed the byte limit.
    pub fn push(&mut self, item: &BatchItem) {
        if self.buffer.is_empty() {
            self.buffer.resize(HEADER_BYTES, 0);
        }
        let length = item::encoded_len(item);
        self.buffer.reserve(length + 6);
        self.buffer.put_u8(ITEM_TAG);
        encode_varint(length as u64, &mut self.buffer);
        item::encode_into(item, &mut self.buffer);
        self.commands += 1;
        if matches!(&item.command, Command::Bulk(bulk) if bulk.action == BulkOperation::Release) {
            self.level = self.level.max(Feature::LongOrphans.level());
        }
    }

    /// The encoded size so far, including the header.
    pub fn bytes(&self) -> usize {
        self.buffer.len().max(HEADER_BYTES)
    }

    /// The number of commands so far.
    pub fn commands(&self) -> usize {
        self.commands
    }

    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// Writes the header and returns the encoded batch. Its bytes must not change afterwards, even
    /// if it is resent (design 5).
    pub fn finish(mut self, incarnation: IncarnationId, seq: u64) -> Bytes {
        if self.buffer.is_empty() {
            self.buffer.resize(HEADER_BYTES, 0);
        }
        let frame = &mut self.buffer[..];
        frame[LEVEL_OFFSET] = LEVEL_TAG;
        // A batch declares no higher level than it needs, so that a leader of the previous release
        // accepts it.
        frame[LEVEL_OFFSET + 1..NODE_OFFSET].copy_from_slice(&self.level.to_le_bytes());
        frame[NODE_OFFSET] = NODE_TAG;
        frame[NODE_OFFSET + 1..EPOCH_OFFSET].copy_from_slice(&incarnation.node.0.to_le_bytes());
        frame[EPOCH_OFFSET] = EPOCH_TAG;
        frame[EPOCH_OFFSET + 1..SEQ_OFFSET].copy_from_slice(&incarnation.epoch.0.to_le_bytes());
        frame[SEQ_OFFSET] = SEQ_TAG;
        frame[SEQ_OFFSET + 1..HEADER_BYTES].copy_from_slice(&seq.to_le_bytes());
        let crc = crc32c::crc32c(&frame[LEVEL_OFFSET..]);
        frame[0] = CRC_TAG;
        frame[1..LEVEL_OFFSET].copy_from_slice(&crc.to_le_bytes());
        self.buffer.freeze()
    }
}

pub fn encode_batch(batch: &Batch) -> Bytes {
    let mut builder = BatchBuilder::new();
    for item in &batch.items {
        builder.push(item);
    }
    builder.finish(batch.incarnation, batch.seq)
}

/// Validates the layout, checksum, feature level and item count of a batch, without decoding its
/// items.
///
/// The leader calls this before it proposes a batch. A batch that fails must not enter the log.
pub fn check_batch(frame: &Bytes) -> Result<BatchHeader, FrameError> {
    let (incarnation, seq) = parse_header(frame)?;
    let expected = u32_at(frame, 1);
    let found = crc32c::crc32c(&frame[LEVEL_OFFSET..]);
    if expected != found {
        return Err(FrameError::Checksum { expected, found });
    }
    let level = u32_at(frame, LEVEL_OFFSET + 1);
    if level > FEATURE_LEVEL {
        return Err(FrameError::UnsupportedLevel(level));
    }
    let mut items = ItemCursor {
        frame,
        offset: HEADER_BYTES,
    };
    let mut count = 0;
    while items.next()?.is_some() {
        count += 1;
    }
    if count > limits::BATCH_COMMANDS_MAX {
        return Err(FrameError::TooManyItems(count));
    }
    Ok(BatchHeader {
        incarnation,
        seq,
        commands: count,
    })
}

/// Decodes a batch. Job bodies are slices of `frame`, not copies.
///
/// An invalid item becomes [`Command::Undecodable`], which
/// every node rejects in the same way. The checksum is not verified again, because the log entry
/// that contains the batch has its own.
///
/// # Errors
///
/// [`FrameError::Layout`], which cannot occur for a batch that has passed [`check_batch`].
pub fn decode_batch(frame: Bytes) -> Result<Batch, FrameError> {
    let (incarnation, seq) = parse_header(&frame)?;
    let mut decoded = Vec::new();
    let mut items = ItemCursor {
        frame: &frame,
        offset: HEADER_BYTES,
    };
    while let Some((start, end)) = items.next()? {
        decoded.push(item::decode(frame.slice(start..end)));
    }
    Ok(Batch {
        incarnation,
        seq,
        items: decoded,
    })
}

fn parse_header(frame: &[u8]) -> Result<(IncarnationId, u64), FrameError> {
    let tags = [
        (0, CRC_TAG),
        (LEVEL_OFFSET, LEVEL_TAG),
        (NODE_OFFSET, NODE_TAG),
        (EPOCH_OFFSET, EPOCH_TAG),
        (SEQ_OFFSET, SEQ_TAG),
    ];
    if frame.len() < HEADER_BYTES {
        return Err(FrameError::Layout("shorter than its header"));
    }
    if tags.iter().any(|(offset, tag)| frame[*offset] != *tag) {
        return Err(FrameError::Layout("its header has unexpected fields"));
    }
    let incarnation = IncarnationId {
        node: NodeId(u64_at(frame, NODE_OFFSET + 1)),
        epoch: Epoch(u64_at(frame, EPOCH_OFFSET + 1)),
    };
    Ok((incarnation, u64_at(frame, SEQ_OFFSET + 1)))
}

fn u32_at(frame: &[u8], offset: usize) -> u32 {
    let mut raw = [0; 4];
    raw.copy_from_slice(&frame[offset..offset + 4]);
    u32::from_le_bytes(raw)
}

fn u64_at(frame: &[u8], offset: usize) -> u64 {
    let mut raw = [0; 8];
    raw.copy_from_slice(&frame[offset..offset + 8]);
    u64::from_le_bytes(raw)
}

/// Iterates over the items of an encoded batch without decoding them.
struct ItemCursor<'a> {
    frame: &'a [u8],
    offset: usize,
}

impl ItemCursor<'_> {
    /// Returns the start and end offsets of the next item, or `None` at the end of the batch.
    fn next(&mut self) -> Result<Option<(usize, usize)>, FrameError> {
        let Some(tag) = self.frame.get(self.offset) else {
            return Ok(None);
        };
        if *tag != ITEM_TAG {
            return Err(FrameError::Layout("a field that is not an item"));
        }
        let mut rest = &self.frame[self.offset + 1..];
        let len_before = rest.len();
        let length = decode_varint(&mut rest)
            .ok()
            .and_then(|length| usize::try_from(length).ok())
            .filter(|length| *length <= rest.len())
            .ok_or(FrameError::Layout("an item extends past the end"))?;
        let start = self.offset + 1 + len_before - rest.len();
        self.offset = start + length;
        Ok(Some((start, self.offset)))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use trellis_types::{ConnectionId, JobId, Priority, Seconds, TubeName};

    use super::*;
    use crate::pb;

    fn incarnation() -> IncarnationId {
        IncarnationId {
            node: NodeId(7),
            epoch: Epoch(3),
        }
    }

    fn put(body: &'static [u8]) -> BatchItem {
        BatchItem {
            connection: ConnectionId(12),
            command: Command::Put {
                tube: TubeName::default_tube(),
                priority: Priority(1024),
                delay: Seconds(0),
                ttr: Seconds(60),
                body: Bytes::from_static(body),
            },
        }
    }

    #[test]
    fn a_built_batch_round_trips() {
        let mut builder = BatchBuilder::new();
        assert!(builder.is_empty());
        let items = vec![
            put(b"hello"),
            BatchItem {
                connection: ConnectionId(0),
                command: Command::Delete {
                    job: JobId(u64::from(u32::MAX) + 5),
                },
            },
        ];
        for item in &items {
            builder.push(item);
        }
        assert_eq!(builder.commands(), 2);
        let bytes = builder.bytes();
        let frame = builder.finish(incarnation(), 41);
        assert_eq!(frame.len(), bytes);
        let header = BatchHeader {
            incarnation: incarnation(),
            seq: 41,
            commands: 2,
        };
        assert_eq!(check_batch(&frame), Ok(header));
        assert_eq!(
            decode_batch(frame),
            Ok(Batch {
                incarnation: incarnation(),
                seq: 41,
                items
            })
        );
    }

    #[test]
    fn the_frame_is_plain_protobuf() {
        let frame = encode_batch(&Batch {
            incarnation: incarnation(),
            seq: 1,
            items: vec![put(b"x")],
        });
        let decoded = pb::Batch::decode(frame).expect("a protobuf decoder reads it");
        assert_eq!((decoded.node, decoded.epoch, decoded.seq), (7, 3, 1));
        assert_eq!(decoded.items.len(), 1);
        assert_eq!(decoded.level, SERVING_LEVEL);
    }

    #[test]
    fn a_body_is_a_slice_of_the_frame() {
        let frame = encode_batch(&Batch {
            incarnation: incarnation(),
            seq: 1,
            items: vec![put(b"body")],
        });
        let frame_range = frame.as_ptr_range();
        let batch = decode_batch(frame.clone()).expect("the frame is valid");
        let Command::Put { body, .. } = &batch.items[0].command else {
            panic!("expected a put")
        };
        assert!(frame_range.contains(&body.as_ptr()));
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let valid = encode_batch(&Batch {
            incarnation: incarnation(),
            seq: 1,
            items: vec![put(b"abc")],
        });
        for bit in 0..valid.len() * 8 {
            let mut frame = valid.to_vec();
            frame[bit / 8] ^= 1 << (bit % 8);
            assert!(
                check_batch(&frame.into()).is_err(),
                "bit {bit} went unnoticed"
            );
        }
    }

    #[test]
    fn a_truncated_frame_is_rejected_at_every_length() {
        let valid = encode_batch(&Batch {
            incarnation: incarnation(),
            seq: 1,
            items: vec![put(b"abc")],
        });
        for length in 0..valid.len() {
            let frame = valid.slice(..length);
            assert!(check_batch(&frame).is_err(), "{length} bytes passed");
            // Only validated frames are committed, so the result does not matter here, as long as
            // there is no panic.
            let _ = decode_batch(frame);
        }
    }

    #[test]
    fn a_newer_feature_level_is_rejected() {
        let valid = encode_batch(&Batch {
            incarnation: incarnation(),
            seq: 1,
            items: vec![],
        });
        let mut frame = valid.to_vec();
        let newer = FEATURE_LEVEL + 1;
        frame[LEVEL_OFFSET + 1..NODE_OFFSET].copy_from_slice(&newer.to_le_bytes());
        let crc = crc32c::crc32c(&frame[LEVEL_OFFSET..]);
        frame[1..LEVEL_OFFSET].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(
            check_batch(&frame.into()),
            Err(FrameError::UnsupportedLevel(newer))
        );
    }

    #[test]
    fn an_invalid_item_becomes_undecodable_and_keeps_its_position() {
        let mut frame = encode_batch(&Batch {
            incarnation: incarnation(),
            seq: 1,
            items: vec![put(b"a")],
        })
        .to_vec();
        // Append an item of connection 5 with a truncated, unknown command, and an item of garbage.
        frame.extend([ITEM_TAG, 4, 0x08, 5, 0xfa, 0x07]);
        frame.extend([ITEM_TAG, 3, 0xff, 0xff, 0xff]);
        let batch = decode_batch(frame.into()).expect("the frame's layout is valid");
        assert_eq!(
            batch.items[1],
            BatchItem {
                connection: ConnectionId(5),
                command: Command::Undecodable
            }
        );
        assert_eq!(
            batch.items[2],
            BatchItem {
                connection: ConnectionId(0),
                command: Command::Undecodable
            }
        );
    }
}
