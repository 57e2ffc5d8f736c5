//! An in-memory state store that simulates delayed and failing writes, and power failures.

use std::{
    any::Any,
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;
use trellis_queue::{
    Change, Key, Machine, Row,
    managed::{FailedJobMove, ResolvedJobRemoval},
};
use trellis_rpc::{
    codec::{decode_row, encode_row, history},
    pb,
};
use trellis_types::JobId;

use super::snapshot::{MemoryReceiver, MemorySnapshot};
use crate::{
    BodyStore, HistorySource, LoadedState, Membership, PinnedBody, Position, Snapshot,
    SnapshotReceiver, StateStore,
};

/// The default number of unwritten windows at which `apply` must wait.
const WINDOWS_MAX: usize = 1_000;

/// The store reports a backlog once this many windows (batches of state changes) wait to be
/// written.
const BACKLOG_WINDOWS: usize = 32;

/// A [`StateStore`] in memory. Each entry's changes form one window, which becomes durable once the
/// log is synced up to that entry. Clones share the store.
#[derive(Clone, Default)]
pub struct MemoryState(Arc<Shared>);

#[derive(Default)]
struct Shared {
    inner: Mutex<Inner>,
    written: Notify,
}

#[derive(Default)]
struct Inner {
    /// The state that would survive a power failure.
    durable: StoredState,
    /// The windows that are not written yet, oldest first.
    windows: VecDeque<Window>,
    /// The bodies of the state machine's jobs, including those in unwritten windows.
    bodies: BTreeMap<JobId, Bytes>,
    /// The jobs that the last entry deleted. Their bodies are kept until the next entry, because
    /// replies to that entry may still pin them.
    deleted_jobs: Vec<JobId>,
    log_flushed: Option<u64>,
    snapshot: Option<Arc<MemorySnapshot>>,
    /// Counts installed snapshots, so that a snapshot in progress notices that the state was
    /// replaced.
    install_count: u64,
    windows_held: bool,
    writes_fail: bool,
    is_history_hidden: bool,
    windows_max: Option<usize>,
}

/// A complete state at one log position.
#[derive(Clone, Default)]
struct StoredState {
    rows: BTreeMap<Key, Row>,
    bodies: BTreeMap<JobId, Bytes>,
    history: HistoryRecords,
    applied: Option<Position>,
    membership: Membership,
}

/// The encoded keys and values of the message history.
type HistoryRecords = BTreeMap<Vec<u8>, Bytes>;

/// The changes of one entry. A row of `None` is a deletion.
struct Window {
    applied: Position,
    membership: Option<Membership>,
    rows: Vec<(Key, Option<Row>)>,
    bodies: Vec<(JobId, Bytes)>,
    records: HistoryRecords,
    moves: Vec<FailedJobMove>,
    removals: Vec<ResolvedJobRemoval>,
}

impl Window {
    fn write_records(&self, stored: &mut HistoryRecords) {
        stored.extend(self.records.clone());
        for moved in &self.moves {
            let mut copies = HistoryRecords::new();
            history::move_failed_jobs(
                *moved,
                |keys, visit| HistorySource::scan(&*stored, keys, visit),
                |record, body| {
                    history::encode(record, body, |key, value| {
                        copies.insert(key, value.into());
                    });
                    Ok(())
                },
            )
            .expect("valid history records");
            stored.extend(copies);
        }
        for removal in &self.removals {
            let mut deleted = Vec::new();
            history::remove_resolved_jobs(
                *removal,
                |keys, visit| HistorySource::scan(&*stored, keys, visit),
                |key| deleted.push(key),
            )
            .expect("valid history records");
            for key in deleted {
                stored.remove(&key);
            }
        }
        for (key, row) in &self.rows {
            if let (Key::HistorySegment(number), None) = (key, row) {
                let keys = history::segment_key_range(*number);
                stored.retain(|key, _| !keys.contains(key));
            }
        }
    }
}

impl Inner {
    /// Returns the message history, including the windows that are not written yet.
    fn history(&self) -> HistoryRecords {
        let mut records = self.durable.history.clone();
        for window in &self.windows {
            window.write_records(&mut records);
        }
        records
    }
}

impl MemoryState {
    pub fn new() -> Self {
        Self::default()
    }

    /// Blocks the writing of windows, or releases it again.
    pub fn hold_windows(&self, hold: bool) {
        self.0.inner.lock().windows_held = hold;
        self.write_windows();
    }

    /// Makes `apply` wait while `max` windows are unwritten.
    pub fn set_windows_max(&self, max: usize) {
        self.0.inner.lock().windows_max = Some(max);
    }

    /// Makes all later reads of history find nothing, so that a test can detect code that depends
    /// on such reads.
    pub fn hide_history(&self) {
        self.0.inner.lock().is_history_hidden = true;
    }

    /// Makes all later calls to [`StateStore::record`] fail.
    pub fn fail_records(&self) {
        self.0.inner.lock().writes_fail = true;
    }

    /// Returns the store that a restart after a power failure would find. Unwritten windows are
    /// lost.
    pub fn crash(&self) -> Self {
        let inner = self.0.inner.lock();
        let recovered = Inner {
            durable: inner.durable.clone(),
            bodies: inner.durable.bodies.clone(),
            snapshot: inner.snapshot.clone(),
            ..Inner::default()
        };
        Self(Arc::new(Shared {
            inner: Mutex::new(recovered),
            ..Shared::default()
        }))
    }

    /// Returns the last entry whose changes would survive a power failure.
    pub fn durable_position(&self) -> Option<Position> {
        self.0.inner.lock().durable.applied
    }

    fn write_windows(&self) {
        let mut inner = self.0.inner.lock();
        while let Some(window) = inner.windows.front() {
            // The stored state must not include entries that the log could still lose
            // (design 10.2).
            if inner.windows_held || inner.log_flushed < Some(window.applied.index) {
                break;
            }
            if let Some(window) = inner.windows.pop_front() {
                inner.durable.write(window);
            }
        }
        drop(inner);
        self.0.written.notify_waiters();
    }
}

impl StoredState {
    fn write(&mut self, window: Window) {
        window.write_records(&mut self.history);
        self.bodies.extend(window.bodies);
        for (key, row) in window.rows {
            match (row, key) {
                (Some(row), _) => {
                    self.rows.insert(key, row);
                }
                (None, Key::Job(job)) => {
                    self.rows.remove(&key);
                    self.bodies.remove(&job);
                }
                (None, _) => {
                    self.rows.remove(&key);
                }
            }
        }
        self.applied = Some(window.applied);
        if let Some(membership) = window.membership {
            self.membership = membership;
        }
    }

    fn load(&self) -> io::Result<LoadedState> {
        let machine = Machine::load(self.rows.values().cloned()).map_err(io::Error::other)?;
        Ok(LoadedState {
            machine,
            applied: self.applied,
            membership: self.membership.clone(),
        })
    }

    /// Encodes the state as one file of length-prefixed parts: the header, the row count and rows,
    /// the history count and records, and the bodies.
    fn encode(&self) -> Bytes {
        let header = pb::SnapshotManifest {
            position: self.applied.map(Into::into),
            membership: Some((&self.membership).into()),
            ..pb::SnapshotManifest::default()
        };
        let mut file = BytesMut::new();
        let mut put = |part: &[u8]| {
            file.put_u64(part.len() as u64);
            file.put_slice(part);
        };
        put(&header.encode_to_vec());
        put(&(self.rows.len() as u64).to_be_bytes());
        for row in self.rows.values() {
            put(&encode_row(row));
        }
        put(&(self.history.len() as u64).to_be_bytes());
        for (key, value) in &self.history {
            put(key);
            put(value);
        }
        for (job, body) in &self.bodies {
            put(&job.0.to_be_bytes());
            put(body);
        }
        file.freeze()
    }

    fn decode(mut file: Bytes) -> io::Result<Self> {
        let corrupt = || io::Error::from(io::ErrorKind::InvalidData);
        let mut next_part = move || -> io::Result<Option<Bytes>> {
            if file.is_empty() {
                return Ok(None);
            }
            let length = file.try_get_u64().map_err(|_| corrupt())? as usize;
            if length > file.len() {
                return Err(corrupt());
            }
            Ok(Some(file.split_to(length)))
        };
        let parse_u64 = |next_part: Option<Bytes>| {
            next_part
                .ok_or_else(corrupt)?
                .try_get_u64()
                .map_err(|_| corrupt())
        };
        let header = pb::SnapshotManifest::decode(next_part()?.ok_or_else(corrupt)?)?;
        let mut state = Self {
            applied: header.position.map(Into::into),
            membership: header.membership.ok_or_else(corrupt)?.into(),
            ..Self::default()
        };
        for _ in 0..parse_u64(next_part()?)? {
            let row = decode_row(&next_part()?.ok_or_else(corrupt)?).map_err(io::Error::other)?;
            state.rows.insert(row.key(), row);
        }
        for _ in 0..parse_u64(next_part()?)? {
            let (key, value) = next_part()?.zip(next_part()?).ok_or_else(corrupt)?;
            state.history.insert(key.to_vec(), value);
        }
        while let Some(job) = next_part()? {
            let job = JobId(parse_u64(Some(job))?);
            state.bodies.insert(job, next_part()?.ok_or_else(corrupt)?);
        }
        Ok(state)
    }
}

impl StateStore for MemoryState {
    fn load(&self) -> io::Result<LoadedState> {
        self.0.inner.lock().durable.load()
    }

    fn record(
        &self,
        applied: Position,
        membership: Option<&Membership>,
        machine: &Machine,
        changes: Vec<Change>,
    ) -> io::Result<()> {
        let mut inner = self.0.inner.lock();
        if inner.writes_fail {
            return Err(io::Error::other("injected write failure"));
        }
        let mut window = Window {
            applied,
            membership: membership.cloned(),
            rows: Vec::new(),
            bodies: Vec::new(),
            records: HistoryRecords::new(),
            moves: Vec::new(),
            removals: Vec::new(),
        };
        for job in std::mem::take(&mut inner.deleted_jobs) {
            inner.bodies.remove(&job);
        }
        for change in changes {
            match change {
                Change::Body { job, body } => {
                    inner.bodies.insert(job, body.clone());
                    window.bodies.push((job, body));
                }
                Change::HistoryRecord(history_record) => {
                    let exit = history_record
                        .record
                        .exit
                        .as_ref()
                        .filter(|exit| exit.copied_bytes() > 0);
                    let body =
                        exit.and_then(|_| inner.bodies.get(&history_record.record.job).cloned());
                    history::encode(&history_record, body.unwrap_or_default(), |key, value| {
                        window.records.insert(key, value.into());
                    });
                }
                Change::FailedJobMove(moved) => window.moves.push(moved),
                Change::ResolvedJobRemoval(removal) => window.removals.push(removal),
                Change::Row(key) => {
                    let row = machine.row(key);
                    if let (Key::Job(job), None) = (key, &row) {
                        inner.deleted_jobs.push(job);
                    }
                    window.rows.push((key, row));
                }
            }
        }
        inner.windows.push_back(window);
        drop(inner);
        self.write_windows();
        Ok(())
    }

    fn has_capacity(&self) -> bool {
        let inner = self.0.inner.lock();
        inner.windows.len() < inner.windows_max.unwrap_or(WINDOWS_MAX)
    }

    fn wait_for_capacity(&self) -> BoxFuture<'_, io::Result<()>> {
        async {
            loop {
                let written = self.0.written.notified();
                if self.has_capacity() {
                    return Ok(());
                }
                written.await;
            }
        }
        .boxed()
    }

    fn bodies(&self) -> Arc<dyn BodyStore> {
        Arc::new(self.clone())
    }

    fn begin_snapshot(
        &self,
        machine: &Machine,
    ) -> io::Result<BoxFuture<'static, io::Result<Arc<dyn Snapshot>>>> {
        let (frozen, install_count) = {
            let inner = self.0.inner.lock();
            let newest = inner.windows.back().map(|window| window.applied);
            let membership = inner
                .windows
                .iter()
                .rev()
                .find_map(|window| window.membership.clone());
            let frozen = StoredState {
                rows: machine.rows().map(|row| (row.key(), row)).collect(),
                bodies: inner.bodies.clone(),
                history: inner.history(),
                applied: newest.or(inner.durable.applied),
                membership: membership.unwrap_or_else(|| inner.durable.membership.clone()),
            };
            (frozen, inner.install_count)
        };
        let shared = self.0.clone();
        Ok(async move {
            // The real store writes the frozen window at this point, which must also wait until the
            // log is synced.
            let position = frozen.applied.ok_or(io::ErrorKind::NotFound)?;
            loop {
                let written = shared.written.notified();
                if shared.inner.lock().log_flushed >= Some(position.index) {
                    break;
                }
                written.await;
            }
            let snapshot = Arc::new(MemorySnapshot {
                position,
                membership: frozen.membership.clone(),
                file: frozen.encode(),
            });
            let mut inner = shared.inner.lock();
            if inner.install_count != install_count {
                let current = inner.snapshot.clone().ok_or(io::ErrorKind::NotFound)?;
                return Ok(current as Arc<dyn Snapshot>);
            }
            inner.snapshot = Some(snapshot.clone());
            Ok(snapshot as Arc<dyn Snapshot>)
        }
        .boxed())
    }

    fn current_snapshot(&self) -> io::Result<Option<Arc<dyn Snapshot>>> {
        let snapshot = self.0.inner.lock().snapshot.clone();
        Ok(snapshot.map(|snapshot| snapshot as Arc<dyn Snapshot>))
    }

    fn receive_snapshot(&self) -> io::Result<Box<dyn SnapshotReceiver>> {
        Ok(Box::new(MemoryReceiver::default()))
    }

    fn install(
        &self,
        received: Box<dyn SnapshotReceiver>,
        expected: Position,
    ) -> BoxFuture<'_, io::Result<LoadedState>> {
        async move {
            let received: Box<dyn Any> = received;
            let received = received
                .downcast::<MemoryReceiver>()
                .map_err(|_| io::Error::other("the receiver belongs to another store"))?;
            let file = received.data.freeze();
            let state = StoredState::decode(file.clone())?;
            if state.applied != Some(expected) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let loaded = state.load()?;
            let mut inner = self.0.inner.lock();
            inner.install_count += 1;
            inner.windows.clear();
            inner.bodies = state.bodies.clone();
            inner.snapshot = Some(Arc::new(MemorySnapshot {
                position: expected,
                membership: state.membership.clone(),
                file,
            }));
            inner.durable = state;
            Ok(loaded)
        }
        .boxed()
    }

    fn log_flushed(&self, index: u64) {
        {
            let mut inner = self.0.inner.lock();
            inner.log_flushed = inner.log_flushed.max(Some(index));
        }
        self.write_windows();
    }
}

impl BodyStore for MemoryState {
    fn has_backlog(&self) -> bool {
        self.0.inner.lock().windows.len() >= BACKLOG_WINDOWS
    }

    fn history(&self, _: &Machine) -> Box<dyn HistorySource> {
        let inner = self.0.inner.lock();
        Box::new(if inner.is_history_hidden {
            HistoryRecords::new()
        } else {
            inner.history()
        })
    }

    fn pin_body(&self, job: JobId, _bytes: u32) -> PinnedBody {
        PinnedBody::from_bytes(
            self.0
                .inner
                .lock()
                .bodies
                .get(&job)
                .cloned()
                .unwrap_or_default(),
        )
    }
}
