//! Records what a release's state machine tests apply. `record.sh` adds this file to those tests,
//! and `crates/rpc/src/codec/release_logs.rs` describes the format.

use std::{cell::RefCell, env, fs, path::Path, thread};

use bytes::Bytes;
use trellis_queue::{Entry, EntryContent, LeaderCommand, Machine, Outcome, Setting};
use trellis_rpc::codec::{decode_batch, encode_batch, encode_leader_command};

/// These limits keep the files small. They cut off the tests that fill a queue.
const LOGS_PER_TEST_MAX: usize = 8;
const LOG_ENTRIES_MAX: usize = 130;
const FRAME_BYTES_MAX: usize = 4_096;

/// The logs of one test, which are written when its thread ends.
#[derive(Default)]
struct Recording {
    test: String,
    logs: Vec<Vec<Entry>>,
    /// The digest after the last recorded entry. Only a machine with this digest continues the log.
    digest: u64,
}

thread_local! {
    static RECORDING: RefCell<Recording> = RefCell::default();
}

pub(crate) trait Record {
    fn apply_recorded(&mut self, entry: &Entry) -> Outcome;
}

impl Record for Machine {
    fn apply_recorded(&mut self, entry: &Entry) -> Outcome {
        let before = self.digest();
        let outcome = self.apply(entry);
        RECORDING.with_borrow_mut(|recording| {
            if before == Machine::new().digest() {
                recording.test = thread::current().name().unwrap().to_owned();
                recording.logs.push(vec![entry.clone()]);
            } else if let Some(log) = recording.logs.last_mut()
                && before == recording.digest
                && log.len() < LOG_ENTRIES_MAX
            {
                log.push(entry.clone());
            } else {
                return;
            }
            recording.digest = self.digest();
        });
        outcome
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        let level: u32 = env::var("LOG_LEVEL").unwrap().parse().unwrap();
        let mut out = Vec::new();
        for log in self.logs.iter().take(LOGS_PER_TEST_MAX) {
            let (encoded, reached) = encode(&self.test, log, level);
            // The file of the first release covers the tests that set no level.
            if reached > 0 || level == 1 {
                out.extend(encoded);
            }
            // The same entries show that the previous level lacks the release's features.
            if reached == level && level > 1 {
                out.extend(encode(&self.test, log, level - 1).0);
            }
        }
        if !out.is_empty() {
            fs::write(
                Path::new(&env::var("LOG_DIR").unwrap()).join(&self.test),
                out,
            )
            .unwrap();
        }
    }
}

/// Applies and encodes `log`, with its level limited to `level_max`. Also returns its last level.
fn encode(test: &str, log: &[Entry], level_max: u32) -> (Vec<u8>, u32) {
    let (mut machine, mut out) = (Machine::new(), vec![b'T']);
    write_frame(&mut out, test.as_bytes());
    for mut entry in log.iter().cloned() {
        let (kind, frames): (u8, Vec<Bytes>) = match &mut entry.content {
            EntryContent::Batches(batches) => {
                let frames: Vec<_> = batches.iter().map(encode_batch).collect();
                // A node applies what it decodes, and some commands of tests are undecodable.
                *batches = frames
                    .iter()
                    .map(|raw| decode_batch(raw.clone()).unwrap())
                    .collect();
                (b'B', frames)
            }
            EntryContent::Leader(commands) => {
                for command in &mut *commands {
                    if let LeaderCommand::Set(Setting::FeatureLevel(level)) = command {
                        *level = level_max.min(*level);
                    }
                }
                (b'L', commands.iter().map(encode_leader_command).collect())
            }
        };
        if frames.iter().any(|frame| frame.len() > FRAME_BYTES_MAX) {
            break;
        }
        machine.apply(&entry);
        out.push(kind);
        out.extend(entry.timestamp.0.to_be_bytes());
        out.extend((frames.len() as u16).to_be_bytes());
        frames.iter().for_each(|frame| write_frame(&mut out, frame));
        out.extend((machine.digest() as u32).to_be_bytes());
    }
    (out, machine.server().feature_level)
}

fn write_frame(out: &mut Vec<u8>, frame: &[u8]) {
    out.extend((frame.len() as u16).to_be_bytes());
    out.extend(frame);
}
