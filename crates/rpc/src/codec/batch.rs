use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};
use trellis_queue::{Batch, BatchItem, FEATURE_LEVEL};
use trellis_types::{Epoch, IncarnationId, NodeId, limits};

use super::item;

// The fixed head of a batch: protobuf fields 1 to 5, each a tag and a value of fixed width.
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
/// What a batch needs at least: that of the first release.
const LEVEL_MIN: u32 = 1;
/// Tag of field 15, an item.
const ITEM_TAG: u8 = 0x7a;

/// Why some bytes are no batch, or no leader's command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The head is not what a batch starts with, or an item goes past the end.
    #[error("invalid batch: {0}")]
    Layout(&'static str),
    /// The bytes are not those that were encoded.
    #[error("checksum {found:08x} instead of {expected:08x}")]
    Checksum {
        /// As the frame says.
        expected: u32,
        /// As the bytes are.
        found: u32,
    },
    /// A newer binary made it.
    #[error("feature level {0} is not supported")]
    UnsupportedLevel(u32),
    /// More items than a batch may have.
    #[error("{0} commands in one batch")]
    TooManyItems(usize),
    /// Not the protobuf message that it should be.
    #[error("undecodable: {0}")]
    Undecodable(String),
}

/// What a sound batch says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Whose it is.
    pub incarnation: IncarnationId,
    /// Its number among that origin's.
    pub seq: u64,
    /// How many commands it has.
    pub commands: usize,
}

/// Grows one batch in place: every command is encoded once, straight into the bytes that log and
/// wire will carry.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    buffer: BytesMut,
    commands: usize,
    /// The highest that a command in it needs.
    level: u32,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl BatchBuilder {
    /// An empty batch.
    pub fn new() -> Self {
        Self {
            buffer: BytesMut::new(),
            commands: 0,
            level: LEVEL_MIN,
        }
    }

    /// Adds one command. Bounds are the caller's business ([`limits::BATCH_COMMANDS_MAX`],
    /// [`limits::BATCH_BYTES_MAX`]): a single larger command travels alone.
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
        self.level = self.level.max(item.command.level());
    }

    /// Bytes so far, head included.
    pub fn bytes(&self) -> usize {
        self.buffer.len().max(HEADER_BYTES)
    }

    /// Commands so far.
    pub fn commands(&self) -> usize {
        self.commands
    }

    /// Whether nothing was pushed.
    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// Seals the batch. From here on its bytes never change (design 5).
    pub fn finish(mut self, incarnation: IncarnationId, seq: u64) -> Bytes {
        if self.buffer.is_empty() {
            self.buffer.resize(HEADER_BYTES, 0);
        }
        let frame = &mut self.buffer[..];
        frame[LEVEL_OFFSET] = LEVEL_TAG;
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

/// The bytes of a whole batch.
pub fn encode_batch(batch: &Batch) -> Bytes {
    let mut builder = BatchBuilder::new();
    for item in &batch.items {
        builder.push(item);
    }
    builder.finish(batch.incarnation, batch.seq)
}

/// What a leader checks before it proposes a batch: frame, lengths, checksum, level. No item is
/// decoded.
///
/// # Errors
///
/// [`BadFrame`]; such a batch must not enter the log.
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

/// The commands of a batch. Bodies are slices of `frame`, not copies. An item that cannot be
/// decoded becomes [`Command::Undecodable`](trellis_queue::Command::Undecodable): a refusal that
/// every node decides equally.
///
/// The checksum is not looked at again: the entry that carried the batch has its own.
///
/// # Errors
///
/// [`BadFrame::Layout`]; a leader's [`check_batch`] has refused such a batch before.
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

/// Walks over the items of a frame without looking into them.
struct ItemCursor<'a> {
    frame: &'a [u8],
    offset: usize,
}

impl ItemCursor<'_> {
    /// From where to where the next item goes.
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
    use trellis_queue::Command;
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
        assert_eq!(
            decoded.level, 1,
            "the batch declares only the level that its commands require"
        );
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
            // A committed frame is sound; this only must not panic.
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
        // An item of connection 5 with an unknown command, and one of rubbish.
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
