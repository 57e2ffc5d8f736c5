//! Tests of the whole store on real data directories. This file has their shared fixtures.

mod backup;
mod cluster;
mod damage;
mod feature_level;
mod history;
mod identity;
mod log;
mod log_and_state;
mod openraft_suite;
mod queues;
mod replay;
mod replica;
mod scrub;
mod snapshot;
mod state_files;
mod state_store;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use parking_lot::{Condvar, Mutex};
use trellis_consensus::raft::{Entry, LogId, TypeConfig};
use trellis_consensus::{Payload, Position};
use trellis_types::{NodeId, Timestamp};

use crate::{LogEngine, LogOp, OpenError, OpenStore, Store, StoreOptions};

/// A temporary data directory, with the options to open it and the failures that its store has
/// reported.
struct TestDir {
    dir: tempfile::TempDir,
    options: StoreOptions,
    failures: Arc<Mutex<Vec<String>>>,
}

impl TestDir {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl FnOnce(&mut StoreOptions)) -> Self {
        let failures = Arc::new(Mutex::new(Vec::new()));
        let mut options = StoreOptions {
            fail_stop: record_failures(&failures),
            on_damage: record_failures(&failures),
            ..StoreOptions::default()
        };
        // Small sizes keep the tests fast.
        options.log.segment_bytes = 64 * 1024;
        options.state.memtable_bytes = 1024 * 1024;
        options.state.block_cache_bytes = 1024 * 1024;
        change(&mut options);
        Self {
            dir: tempfile::tempdir().unwrap(),
            options,
            failures,
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn open(&self) -> OpenStore {
        self.try_open().unwrap()
    }

    fn try_open(&self) -> Result<OpenStore, OpenError> {
        Store::open(&self.path(), self.options.clone())
    }

    /// Opens the store with a log engine into which the test can inject faults.
    fn open_faulty(&self) -> (OpenStore, FaultyDisk) {
        let mut faulty = None;
        let store = Store::open_with(&self.path(), self.options.clone(), |engine| {
            let wrapped = Arc::new(FaultyEngine::new(engine));
            faulty = Some(wrapped.clone());
            wrapped
        });
        (store.unwrap(), FaultyDisk(faulty.unwrap()))
    }

    fn failures(&self) -> Vec<String> {
        self.failures.lock().clone()
    }

    /// Copies the directory as a killed process would leave it. Windows that are only in RocksDB's
    /// memtables are not in the copy.
    fn crash_image(&self) -> Self {
        let image = Self::with(|options| *options = self.options.clone());
        let image = Self {
            options: StoreOptions {
                fail_stop: record_failures(&image.failures),
                on_damage: record_failures(&image.failures),
                ..image.options
            },
            ..image
        };
        // A kill is instantaneous but a copy is not. Repeat the copy if the files changed
        // meanwhile, for example through a compaction.
        for _ in 0..100 {
            let before = list_files(&self.path());
            let copied = copy_dir(&self.path(), &image.path());
            if copied.is_ok() && before == list_files(&self.path()) {
                return image;
            }
            std::fs::remove_dir_all(image.path()).unwrap();
        }
        panic!("the files in {} keep changing", self.path().display());
    }
}

fn record_failures(failures: &Arc<Mutex<Vec<String>>>) -> crate::FailStop {
    let recorded = failures.clone();
    Arc::new(move |reason| recorded.lock().push(reason.to_owned()))
}

fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    for item in std::fs::read_dir(from)? {
        let item = item?;
        let to = to.join(item.file_name());
        if item.file_type()?.is_dir() {
            copy_dir(&item.path(), &to)?;
        } else {
            std::fs::copy(item.path(), to)?;
        }
    }
    Ok(())
}

/// Returns all files under `dir` with their lengths, sorted by path. Files that vanish meanwhile
/// are skipped.
fn list_files(dir: &Path) -> Vec<(PathBuf, u64)> {
    let mut files = Vec::new();
    for item in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        match item.metadata() {
            Ok(data) if data.is_dir() => files.extend(list_files(&item.path())),
            Ok(data) => files.push((item.path(), data.len())),
            Err(_) => {}
        }
    }
    files.sort();
    files
}

fn at(index: u64) -> Position {
    Position {
        term: 1,
        leader: NodeId(7),
        index,
    }
}

fn log_id(index: u64) -> LogId {
    at(index).into()
}

/// Returns an entry with a payload of `bytes` bytes.
fn entry(index: u64, bytes: usize) -> Entry {
    let payload = Payload {
        timestamp: Timestamp(index),
        batches: vec![Bytes::from(vec![b'x'; bytes])],
        leader_commands: Vec::new(),
    };
    Entry::new_normal(log_id(index), payload)
}

fn entries(range: Range<u64>) -> Vec<Entry> {
    range.map(|index| entry(index, 100)).collect()
}

/// Appends `entries`, and waits until they are synced.
async fn append(log: &mut crate::LogStore, entries: Vec<Entry>) -> io::Result<()> {
    let (done, synced) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(done)).await?;
    synced.await.map_err(io::Error::other)?
}

/// Polls until `is_done` accepts a value, and returns it. After 20 s it panics with the last value.
fn eventually<T: std::fmt::Debug>(poll: impl Fn() -> T, is_done: impl Fn(&T) -> bool) -> T {
    let started_at = Instant::now();
    loop {
        let observed = poll();
        if is_done(&observed) {
            return observed;
        }
        assert!(
            started_at.elapsed() < Duration::from_secs(20),
            "after 20 s it is still {observed:?}"
        );
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Controls a [`FaultyEngine`]. Dropping it ends a hang, so that a failed test does not block while
/// it closes the store.
struct FaultyDisk(Arc<FaultyEngine>);

impl std::ops::Deref for FaultyDisk {
    type Target = FaultyEngine;

    fn deref(&self) -> &FaultyEngine {
        &self.0
    }
}

impl Drop for FaultyDisk {
    fn drop(&mut self) {
        self.set_hanging(false);
    }
}

/// The longest time that a write hangs. It exceeds the 20 s after which [`eventually`] fails.
const HANG_MAX: Duration = Duration::from_secs(40);

/// Wraps a log engine, and makes its writes fail or hang, or its reads fail.
struct FaultyEngine {
    inner: Arc<dyn LogEngine>,
    writes: AtomicU64,
    failing: AtomicBool,
    /// Makes only the next write fail.
    failing_once: AtomicBool,
    /// Makes all reads of frames fail.
    unreadable: AtomicBool,
    writes_until_hang: Mutex<u64>,
    changed: Condvar,
}

impl FaultyEngine {
    fn new(inner: Arc<dyn LogEngine>) -> Self {
        Self {
            inner,
            writes: AtomicU64::new(0),
            failing: AtomicBool::new(false),
            failing_once: AtomicBool::new(false),
            unreadable: AtomicBool::new(false),
            writes_until_hang: Mutex::new(u64::MAX),
            changed: Condvar::new(),
        }
    }

    fn set_hanging(&self, hanging: bool) {
        self.hang_after(if hanging { 0 } else { u64::MAX });
    }

    /// Lets `writes` more writes through, and makes the following ones hang.
    fn hang_after(&self, writes: u64) {
        *self.writes_until_hang.lock() = writes;
        self.changed.notify_all();
    }

    fn writes(&self) -> u64 {
        self.writes.load(Ordering::SeqCst)
    }
}

impl LogEngine for FaultyEngine {
    fn write(&self, ops: &[LogOp<'_>]) -> io::Result<()> {
        let mut remaining = self.writes_until_hang.lock();
        while *remaining == 0 {
            // A failing test may wait for the writer before it ends the hang, so the hang needs a
            // timeout.
            if self.changed.wait_for(&mut remaining, HANG_MAX).timed_out() {
                *remaining = u64::MAX;
            }
        }
        *remaining -= 1;
        drop(remaining);
        self.writes.fetch_add(1, Ordering::SeqCst);
        if self.failing_once.swap(false, Ordering::SeqCst) || self.failing.load(Ordering::SeqCst) {
            return Err(io::Error::other("the disk is on fire"));
        }
        self.inner.write(ops)
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        if self.unreadable.load(Ordering::SeqCst) {
            return Err(io::Error::other("the disk is worn out"));
        }
        self.inner.read(range, bytes_max)
    }

    fn named_value(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.inner.named_value(name)
    }

    fn reclaim(&self) -> io::Result<()> {
        self.inner.reclaim()
    }

    fn check_health(&self) -> io::Result<()> {
        self.inner.check_health()
    }
}
