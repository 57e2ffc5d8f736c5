//! The adapter through which openraft applies committed entries and handles snapshots.
//!
//! For each entry with commands, [`StateMachine`] decodes them, applies them to the queue's
//! [`Machine`], passes the changes to the [`StateStore`], and reports the outcome to the
//! [`ApplyObserver`].
//!
//! Entries are applied in *rounds*. A round ends when no further entry is available, when the store
//! has no capacity, or after [`ROUND_ENTRIES_MAX`] entries or [`ROUND_TIME_MAX`]. The applied index
//! is then published, and the observer sends its collected replies (ADR 0002).
//!
//! Invariants:
//! - Readers of the machine see only whole entries, because each is applied under the machine's
//!   write lock.
//! - An entry that raises the feature level beyond this binary's is not applied, and neither is any
//!   later one.
//! - A store error or a panic while applying stops the process.
//!
//! Lock order: the machine, then the locks of the store or the observer, because an entry is
//! recorded and reported while the machine's lock is held.

use std::{
    future::pending,
    io,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{FutureExt, Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, SnapshotMeta,
    storage::{EntryResponder, RaftStateMachine},
};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use tokio::{sync::watch, task::yield_now};
use trellis_queue::{EntryContent, LeaderCommand, Machine, Outcome, Setting};
use trellis_rpc::codec::{decode_batch, decode_leader_command};

use super::{Entry, LogId, NeededCommits, RaftMembership, StoredMembership, TypeConfig, audience};
use crate::{
    ApplyObserver, LoadedState, Membership, Payload, Position, Snapshot, SnapshotReceiver,
    StateStore, UnsupportedLevelError, blocking,
    blocking::run_long_work,
    fail_stop::stop_on_error,
    snapshot::{
        CHUNK_BYTES,
        handle::{RaftSnapshot, SnapshotBuilder, SnapshotHandle, to_raft_snapshot},
    },
    time,
};

/// The maximum number of entries in a round, so that a long backlog does not delay the replies to
/// its first entries.
const ROUND_ENTRIES_MAX: usize = 64;
/// No entry starts in a round that has lasted this long, so that a follower that is behind on slow
/// entries still answers heartbeats.
const ROUND_TIME_MAX: Duration = Duration::from_millis(20);

/// The state machine and its progress, shared between the apply task and readers.
pub(crate) struct AppliedState {
    pub(crate) machine: RwLock<Machine>,
    /// The index of the last entry that `machine` includes. It changes only while the machine's
    /// lock is held, so a reader with that lock gets an index that matches the state.
    pub(crate) machine_index: AtomicU64,
    /// Whether `machine` lacks its jobs, because a snapshot is being loaded. It changes under the
    /// same lock.
    pub(crate) is_installing: AtomicBool,
    /// The applied index, as published at the end of each round.
    pub(crate) published_index: watch::Sender<u64>,
    pub(crate) needed_commits: Arc<NeededCommits>,
    /// Set when an entry or a snapshot requires a feature level that this binary does not support.
    /// It is not applied, and the process must end.
    pub(crate) unsupported_level: watch::Sender<Option<UnsupportedLevelError>>,
}

/// Applies each committed entry to the machine, then records it in the store, then notifies the
/// observer.
pub struct StateMachine {
    applied: Arc<AppliedState>,
    store: Arc<dyn StateStore>,
    // This is never locked. The mutex only makes the struct `Sync`, which openraft requires.
    observer: Mutex<Box<dyn ApplyObserver>>,
    /// The last applied entry.
    position: Option<Position>,
    membership: Membership,
}

impl StateMachine {
    /// Loads the state from `store` and reports it to `observer`.
    pub fn open(store: Arc<dyn StateStore>, observer: Box<dyn ApplyObserver>) -> io::Result<Self> {
        let loaded = store.load()?;
        let index = loaded.applied.map_or(0, |position| position.index);
        let mut this = Self {
            applied: Arc::new(AppliedState {
                machine: RwLock::new(loaded.machine),
                machine_index: AtomicU64::new(index),
                is_installing: AtomicBool::new(false),
                published_index: watch::Sender::new(index),
                needed_commits: Arc::default(),
                unsupported_level: watch::Sender::new(None),
            }),
            store,
            observer: Mutex::new(observer),
            position: loaded.applied,
            membership: loaded.membership,
        };
        this.notify_state_replaced();
        Ok(this)
    }

    pub(crate) fn applied(&self) -> Arc<AppliedState> {
        self.applied.clone()
    }

    /// Runs `read` on the machine under its read lock.
    pub(crate) fn with_machine<R>(&self, read: impl FnOnce(&Machine) -> R) -> R {
        read(&self.applied.machine.read())
    }

    fn notify_state_replaced(&mut self) {
        let observer = self.observer.get_mut();
        observer.on_state_replaced(&self.applied.machine.read(), self.position);
        observer.on_membership(&self.membership);
    }

    fn apply_one(&mut self, entry: Entry) -> io::Result<()> {
        let position = entry.position();
        self.apply_payload(position, entry.into_payload())
            .map_err(|error| stop_on_error("recording an entry", error))?;
        self.position = Some(position);
        Ok(())
    }

    fn apply_payload(
        &mut self,
        position: Position,
        payload: EntryPayload<Payload, RaftMembership>,
    ) -> io::Result<()> {
        let observer = self.observer.get_mut();
        if !matches!(payload, EntryPayload::Normal(_)) {
            self.applied.needed_commits.raise(position.index, |_| true);
        }
        match payload {
            EntryPayload::Blank => {
                let machine = self.applied.machine.read();
                self.applied
                    .machine_index
                    .store(position.index, Ordering::Relaxed);
                self.store.record(position, None, &machine, Vec::new())
            }
            EntryPayload::Membership(membership) => {
                self.membership = Membership {
                    position: Some(position),
                    ..Membership::from(&membership)
                };
                let machine = self.applied.machine.read();
                self.applied
                    .machine_index
                    .store(position.index, Ordering::Relaxed);
                self.store
                    .record(position, Some(&self.membership), &machine, Vec::new())?;
                observer.on_membership(&self.membership);
                Ok(())
            }
            EntryPayload::Normal(payload) => {
                let timestamp = payload.timestamp;
                let machine_entries = decode_entries(position, payload);
                let mut work = || {
                    let mut machine = self.applied.machine.write();
                    let mut outcome = Outcome::default();
                    for (index, entry) in machine_entries.iter().enumerate() {
                        let next = machine.apply(entry);
                        if index == 0 {
                            outcome = next;
                        } else {
                            outcome.append(next);
                        }
                    }
                    self.applied
                        .machine_index
                        .store(position.index, Ordering::Relaxed);
                    self.applied.needed_commits.raise(position.index, |node| {
                        audience::is_concerned(node, &machine_entries, &outcome)
                    });
                    if !outcome.garbage.is_empty() {
                        tokio::spawn(free(std::mem::take(&mut outcome.garbage)));
                    }
                    let changes = std::mem::take(&mut outcome.changes);
                    observer.on_changes(&changes, &machine);
                    self.store.record(position, None, &machine, changes)?;
                    let machine = RwLockWriteGuard::downgrade(machine);
                    observer.on_applied(position, timestamp, outcome, &machine);
                    Ok(())
                };
                if machine_entries.iter().any(may_take_long) {
                    run_long_work(work)
                } else {
                    work()
                }
            }
        }
    }

    async fn apply_all(
        &mut self,
        mut entries: impl Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin,
    ) -> io::Result<()> {
        let (mut round_entries, mut round_start) = (0, time::now());
        loop {
            let next = match entries.next().now_or_never() {
                Some(next) => next,
                None => {
                    self.end_round();
                    round_entries = 0;
                    entries.next().await
                }
            };
            let Some(next) = next else { break };
            let (entry, responder) = next?;
            if let Err(level_error) = check_feature_level(&entry) {
                self.end_round();
                self.applied
                    .unsupported_level
                    .send_replace(Some(level_error));
                // Wait forever without applying or recording the entry, so that a newer binary can
                // resume from it.
                pending::<()>().await;
            }
            if !self.store.has_capacity() {
                self.end_round();
                self.store
                    .wait_for_capacity()
                    .await
                    .map_err(|error| stop_on_error("writing the state", error))?;
            }
            if round_entries == 0 {
                round_start = time::now();
            }
            self.apply_one(entry)?;
            if let Some(responder) = responder {
                responder.send(());
            }
            round_entries += 1;
            if round_entries == ROUND_ENTRIES_MAX || time::since(round_start) > ROUND_TIME_MAX {
                self.end_round();
                round_entries = 0;
                yield_now().await;
            }
        }
        self.end_round();
        Ok(())
    }

    /// Stops the process after a panic. Otherwise only the apply task would end, and the node would
    /// keep responding to clients and peers.
    fn stop_after_panic(&self) -> io::Error {
        let last_applied = self.position.unwrap_or_default();
        stop_on_error(
            "internal error",
            io::Error::other(format!("panic after entry {last_applied}")),
        )
    }

    /// Publishes the applied index and, if it has changed, notifies the observer.
    fn end_round(&mut self) {
        let index = self.position.map_or(0, |position| position.index);
        let advanced = self.applied.published_index.send_if_modified(|published| {
            let advanced = *published != index;
            *published = index;
            advanced
        });
        if advanced {
            self.observer.get_mut().on_round_end();
        }
    }

    /// Copies a local snapshot into a receiver of the same store, so that it can be installed. This
    /// is needed at startup if the stored state is older than the latest snapshot.
    async fn copy_snapshot(
        &self,
        snapshot: Arc<dyn Snapshot>,
    ) -> io::Result<Box<dyn SnapshotReceiver>> {
        let mut receiver = self.store.receive_snapshot()?;
        blocking(move || {
            for file in snapshot.files() {
                receiver.begin_file(&file)?;
                let mut offset = 0;
                while offset < file.len {
                    let chunk = snapshot.read(&file.name, offset, CHUNK_BYTES)?;
                    if chunk.is_empty() {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    receiver.write(&chunk)?;
                    offset += chunk.len() as u64;
                }
            }
            receiver.finish()?;
            Ok(receiver)
        })
        .await
    }

    async fn install(&mut self, expected: Option<LogId>, handle: SnapshotHandle) -> io::Result<()> {
        let expected = Position::from(expected.ok_or(io::ErrorKind::InvalidData)?);
        let received = match handle {
            SnapshotHandle::Received(snapshot) => snapshot,
            SnapshotHandle::Local(snapshot) => self.copy_snapshot(snapshot).await?,
            SnapshotHandle::Empty => return Err(io::ErrorKind::InvalidData.into()),
        };
        // Two states might not fit in memory. The old one stays on disk until the new one has
        // loaded, and an error stops the process.
        self.observer.get_mut().on_state_discarded();
        let jobs = {
            let mut machine = self.applied.machine.write();
            self.applied.is_installing.store(true, Ordering::Relaxed);
            self.applied.machine_index.store(0, Ordering::Relaxed);
            machine.take_jobs()
        };
        free(jobs).await?;
        let loaded = self.store.install(received, expected).await?;
        if loaded.applied != Some(expected) {
            let found = loaded.applied.unwrap_or_default();
            return Err(io::Error::other(format!(
                "the snapshot's state is at {found}, expected {expected}"
            )));
        }
        {
            let mut machine = self.applied.machine.write();
            *machine = loaded.machine;
            self.applied.is_installing.store(false, Ordering::Relaxed);
            self.applied
                .machine_index
                .store(expected.index, Ordering::Relaxed);
        }
        self.position = loaded.applied;
        self.membership = loaded.membership;
        self.notify_state_replaced();
        self.end_round();
        Ok(())
    }
}

/// Drops `garbage` on another thread, because freeing millions of items takes a while.
async fn free(garbage: impl Send + 'static) -> io::Result<()> {
    blocking(move || {
        drop(garbage);
        Ok(())
    })
    .await
}

/// An entry that can move more jobs than this may take longer than a few milliseconds.
const LONG_APPLY_JOBS: u64 = 5_000;

/// Returns whether applying `entry` may take long enough to delay heartbeats on the same thread. A
/// kick moves up to `bound` jobs, and a leader command can end all sessions of a node.
fn may_take_long(entry: &trellis_queue::Entry) -> bool {
    match &entry.content {
        EntryContent::Leader(commands) => commands
            .iter()
            .any(|command| !matches!(command, LeaderCommand::Tick)),
        EntryContent::Batches(batches) => {
            let commands = batches.iter().flat_map(|batch| &batch.items);
            let jobs: u64 = commands
                .map(|item| u64::from(item.command.properties().visited_jobs_max))
                .sum();
            jobs > LONG_APPLY_JOBS
        }
    }
}

/// Fails if `entry` raises the feature level beyond what this binary supports. No other check is
/// needed, because entries that require a level follow the entry that set it.
fn check_feature_level(entry: &Entry) -> Result<(), UnsupportedLevelError> {
    let EntryPayload::Normal(payload) = entry.payload() else {
        return Ok(());
    };
    for raw in &payload.leader_commands {
        if let Ok(LeaderCommand::Set(Setting::FeatureLevel(level))) = decode_leader_command(raw) {
            UnsupportedLevelError::check(level)?;
        }
    }
    Ok(())
}

impl LoadedState {
    /// Applies a log entry without a store or an observer, for offline tools that inspect a stopped
    /// node. Fails if the entry sets an unsupported feature level.
    pub fn replay(&mut self, entry: Entry) -> Result<(), UnsupportedLevelError> {
        check_feature_level(&entry)?;
        let position = entry.position();
        match entry.into_payload() {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                self.membership = Membership {
                    position: Some(position),
                    ..Membership::from(&membership)
                };
            }
            EntryPayload::Normal(payload) => {
                for entry in decode_entries(position, payload) {
                    self.machine.apply(&entry);
                }
            }
        }
        self.applied = Some(position);
        Ok(())
    }
}

/// Decodes a payload into entries for the machine: one for the leader commands, then one for the
/// batches. Usually only one of the two is needed. An empty payload yields an entry that only
/// advances the time.
///
/// A command or batch that cannot be decoded is logged and skipped, identically on every node.
fn decode_entries(position: Position, payload: Payload) -> Vec<trellis_queue::Entry> {
    let Payload {
        timestamp,
        batches,
        leader_commands,
    } = payload;
    let mut entries = Vec::with_capacity(1);
    if !leader_commands.is_empty() || batches.is_empty() {
        let commands = leader_commands.iter().filter_map(|raw| {
            decode_leader_command(raw)
                .inspect_err(|error| tracing::error!(%position, %error, "leader command rejected"))
                .ok()
        });
        entries.push(trellis_queue::Entry {
            timestamp,
            content: EntryContent::Leader(commands.collect()),
        });
    }
    if !batches.is_empty() {
        let batches = batches.into_iter().filter_map(|frame| {
            decode_batch(frame)
                .inspect_err(|error| tracing::error!(%position, %error, "batch rejected"))
                .ok()
        });
        entries.push(trellis_queue::Entry {
            timestamp,
            content: EntryContent::Batches(batches.collect()),
        });
    }
    entries
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let membership = self.membership.to_stored().map_err(io::Error::other)?;
        Ok((self.position.map(Into::into), membership))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let result = AssertUnwindSafe(self.apply_all(entries))
            .catch_unwind()
            .await;
        result.unwrap_or_else(|_| Err(self.stop_after_panic()))
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<SnapshotBuilder> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        // openraft calls this between two entries, so the frozen state has exactly one position.
        let pending = self.position.map(|_| {
            let machine = self.applied.machine.read();
            self.store.begin_snapshot(&machine)
        });
        SnapshotBuilder {
            pending: Mutex::new(pending),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<super::LeaderId, RaftMembership>,
        snapshot: SnapshotHandle,
    ) -> io::Result<()> {
        let result = AssertUnwindSafe(self.install(meta.last_log_id, snapshot));
        match result.catch_unwind().await {
            Ok(result) => result.map_err(|error| stop_on_error("installing a snapshot", error)),
            Err(_) => Err(self.stop_after_panic()),
        }
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        self.store
            .current_snapshot()
            .and_then(|snapshot| snapshot.map(to_raft_snapshot).transpose())
            .map_err(|error| stop_on_error("reading the current snapshot", error))
    }
}
