//! Replays the logs in `tests/logs`, which each release recorded with its own code. They pin the
//! behavior of `apply` at every released feature level (design 13.1).
//!
//! A file is a sequence of records. Numbers are big-endian, and a frame has a 16-bit length.
//!
//! - `T` and a frame with the name of a test start a log, on an empty state machine.
//! - `B` (batches) or `L` (leader commands) is an entry: a 64-bit timestamp, a 16-bit count, that
//!   many frames, and the low 32 bits of the digest after the entry.

use std::fs::File;

use bytes::{Buf, Bytes};
use trellis_queue::{Entry, EntryContent, FEATURE_LEVEL, Machine};
use trellis_types::Timestamp;

use super::{decode_batch, decode_leader_command};

/// The feature level of the latest release. It equals [`FEATURE_LEVEL`] until a change needs a new
/// level.
const RELEASED_LEVEL: u32 = 8;

// At most one level is unreleased, so raising the level twice requires a new log.
const _: () = assert!(FEATURE_LEVEL <= RELEASED_LEVEL + 1);

fn frame(log: &mut Bytes) -> Bytes {
    let length = log.get_u16();
    log.split_to(length.into())
}

#[test]
fn the_log_of_every_release_replays_to_its_digests() {
    for level in 1..=RELEASED_LEVEL {
        let path = format!("../../tests/logs/level-{level}.zst");
        let file = File::open(&path).expect("each release has a log: see tests/logs/record.sh");
        let mut log = Bytes::from(zstd::decode_all(file).unwrap());
        let (mut machine, mut test, mut highest_level) = (Machine::new(), Bytes::new(), 1);
        while log.has_remaining() {
            let kind = log.get_u8();
            if kind == b'T' {
                (machine, test) = (Machine::new(), frame(&mut log));
                continue;
            }
            let timestamp = Timestamp(log.get_u64());
            let frames = (0..log.get_u16()).map(|_| frame(&mut log));
            let content = if kind == b'B' {
                EntryContent::Batches(frames.map(|raw| decode_batch(raw).unwrap()).collect())
            } else {
                let commands = frames.map(|raw| decode_leader_command(&raw).unwrap());
                EntryContent::Leader(commands.collect())
            };
            let entry = Entry { timestamp, content };
            machine.apply(&entry);
            assert_eq!(
                machine.digest() & u64::from(u32::MAX),
                u64::from(log.get_u32()),
                "{path}, recorded from {test:?}, differs at level {} after {entry:?}",
                machine.feature_level()
            );
            highest_level = highest_level.max(machine.feature_level());
        }
        assert_eq!(highest_level, level, "{path} does not reach its level");
    }
}
