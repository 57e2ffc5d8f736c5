//! Measures appending an entry to the log, with and without a sync, and applying commands while the
//! state store records their changes.
//!
//! Allocations are counted for the whole process, so they include those of the store's background
//! threads.

use std::sync::Arc;

use bytes::Bytes;
use criterion::Criterion;
use openraft::entry::RaftEntry;
use openraft::storage::IOFlushed;
use openraft::type_config::TypeConfigExt;
use trellis_consensus::raft::{Entry as LogEntry, RaftLogStorage, TypeConfig};
use trellis_consensus::{Payload, Position, StateStore};
use trellis_queue::{Command, Entry, EntryContent, Machine};
use trellis_rpc::codec::encode_batch;
use trellis_store::{LogStore, OpenStore, Store, StoreOptions};
use trellis_types::{JobId, NodeId, Timestamp};

use crate::costs::{BATCH_COMMANDS, Cost, batch, open_incarnation, per_command, put};

/// A store in a temporary directory.
struct StoreFixture {
    store: OpenStore,
    runtime: tokio::runtime::Runtime,
    next_index: u64,
    /// The last field, so that the directory is deleted after the store is dropped.
    _dir: tempfile::TempDir,
}

impl StoreFixture {
    fn new(sync: bool) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut options = StoreOptions {
            fail_stop: Arc::new(|reason| panic!("{reason}")),
            on_damage: Arc::new(|reason| panic!("{reason}")),
            ..StoreOptions::default()
        };
        options.log.sync = sync;
        Self {
            store: Store::open(&dir.path().join("data"), options).expect("an empty store opens"),
            runtime: tokio::runtime::Builder::new_current_thread()
                .build()
                .expect("a runtime"),
            next_index: 0,
            _dir: dir,
        }
    }

    fn next_position(&mut self) -> Position {
        self.next_index += 1;
        Position {
            term: 1,
            leader: NodeId(7),
            index: self.next_index - 1,
        }
    }

    fn next_entry(&mut self, frame: &Bytes) -> LogEntry {
        let position = self.next_position();
        let payload = Payload {
            timestamp: Timestamp(position.index),
            batches: vec![frame.clone()],
            leader_commands: Vec::new(),
        };
        LogEntry::new_normal(position.into(), payload)
    }

    /// Appends one entry and waits until the log reports it as flushed.
    fn append(&mut self, entry: LogEntry) {
        append(&self.runtime, &mut self.store.log, entry);
    }
}

fn append(runtime: &tokio::runtime::Runtime, log: &mut LogStore, entry: LogEntry) {
    runtime.block_on(async {
        let (flushed_sender, flushed) = TypeConfig::oneshot();
        log.append(vec![entry], IOFlushed::signal(flushed_sender))
            .await
            .expect("the log accepts the entry");
        flushed
            .await
            .expect("the log reports the result of the flush")
            .expect("the flush succeeds");
    });
}

pub(crate) fn log(c: &mut Criterion) {
    for (name, sync, commands) in [
        ("log: append an entry of 1 put and sync", true, 1),
        (
            "log: append an entry of 256 puts and sync",
            true,
            BATCH_COMMANDS,
        ),
        ("log: append an entry of 1 put, no sync", false, 1),
        (
            "log: append an entry of 256 puts, no sync",
            false,
            BATCH_COMMANDS,
        ),
    ] {
        let mut fixture = StoreFixture::new(sync);
        let frame = encode_batch(&batch(1, &vec![(1, put(0)); commands]));
        per_command(c, name, |count| {
            let mut total = Cost::default();
            // Entries are large and syncs are slow, so measure at most 200 entries and extrapolate
            // to `count`.
            let entries = count.min(200);
            for _ in 0..entries {
                let entry = fixture.next_entry(&frame);
                let (cost, ()) = Cost::measure(|| fixture.append(entry));
                total.add(cost);
            }
            let scale = count as f64 / entries as f64;
            Cost {
                time: total.time.mul_f64(scale),
                allocations: (total.allocations as f64 * scale) as usize,
            }
        });
    }
}

pub(crate) fn state_store(c: &mut Criterion) {
    per_command(c, "apply and mirror: put", |count| {
        apply_and_store(count, |_, _| ())
    });
    per_command(c, "apply and mirror: put and later delete", |count| {
        apply_and_store(count, |apply, count| {
            let deletes: Vec<_> = (1..=count)
                .map(|number| (1, Command::Delete { job: JobId(number) }))
                .collect();
            apply(&deletes);
        })
    });
}

/// Measures applying `count` puts, and then the commands of `after_puts`, while the state store
/// records the changes.
///
/// The cost includes waiting when the write-behind buffers are full, as on a real node
/// (design 10.9). It excludes the log appends.
fn apply_and_store(
    count: u64,
    after_puts: impl Fn(&mut dyn FnMut(&[(u64, Command)]), u64),
) -> Cost {
    let mut fixture = StoreFixture::new(true);
    let frame = Bytes::from_static(b"x");
    let mut machine = Machine::new();
    machine.apply(&open_incarnation());
    let mut seq = 0;
    let mut total = Cost::default();
    let mut apply = |items: &[(u64, Command)]| {
        for items in items.chunks(BATCH_COMMANDS) {
            seq += 1;
            let entry = Entry {
                timestamp: Timestamp(seq),
                content: EntryContent::Batches(vec![batch(seq, items)]),
            };
            // The state store writes a window only once the log is synced up to it (design 10.2),
            // so append a placeholder entry.
            let log_entry = fixture.next_entry(&frame);
            let position = Position {
                term: 1,
                leader: NodeId(7),
                index: fixture.next_index - 1,
            };
            fixture.append(log_entry);
            let state = Arc::clone(&fixture.store.state);
            let (cost, ()) = Cost::measure(|| {
                let outcome = machine.apply(&entry);
                state
                    .record(position, None, &machine, outcome.changes)
                    .expect("the state store accepts the changes");
                if !state.has_capacity() {
                    fixture
                        .runtime
                        .block_on(state.wait_for_capacity())
                        .expect("the state store frees capacity");
                }
            });
            total.add(cost);
        }
    };
    let puts: Vec<_> = (0..count).map(|_| (1, put(0))).collect();
    apply(&puts);
    after_puts(&mut apply, count);
    total
}
