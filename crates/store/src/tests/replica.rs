//! A test fixture that drives a store and a state machine without Raft, and constructors for
//! commands.

use futures::future::BoxFuture;
use trellis_consensus::{Membership, PinnedBody, Snapshot, StateStore};
use trellis_queue::{Batch, BatchItem, Command, EntryContent, LeaderCommand, Machine, Outcome};
use trellis_types::{ConnectionId, Epoch, IncarnationId, JobId, Priority, Seconds, TubeName};

use super::*;

/// The incarnation that submits all commands in these tests.
pub(super) const INCARNATION: IncarnationId = IncarnationId {
    node: NodeId(7),
    epoch: Epoch(1),
};

/// A single node that appends entries to its log, applies them, and records their changes in the
/// stored state.
pub(super) struct Replica {
    pub(super) store: OpenStore,
    pub(super) machine: Machine,
    pub(super) next_index: u64,
    /// The sequence number of the incarnation's next batch.
    next_seq: u64,
    runtime: tokio::runtime::Runtime,
}

impl Replica {
    /// Opens a new data directory, and applies the entry that opens [`INCARNATION`].
    pub(super) fn new(dir: &TestDir) -> Self {
        let mut replica = Self::load(dir.open());
        replica.apply(&open_incarnation());
        replica
    }

    /// Loads the stored state as a starting node does, but does not replay the log.
    pub(super) fn load(store: OpenStore) -> Self {
        let loaded = store.state.load().unwrap();
        loaded.machine.check().unwrap();
        Self {
            store,
            machine: loaded.machine,
            next_index: loaded.applied.map_or(0, |applied| applied.index + 1),
            next_seq: 1,
            runtime: tokio::runtime::Builder::new_current_thread()
                .build()
                .unwrap(),
        }
    }

    /// Applies `entry` and records its changes. If the log has no entry at that index, it first
    /// appends a placeholder, without waiting for the sync.
    pub(super) fn apply(&mut self, entry: &trellis_queue::Entry) -> Outcome {
        if self
            .store
            .log
            .last_index()
            .is_none_or(|last| last < self.next_index)
        {
            let log_entries = vec![super::entry(self.next_index, 10)];
            let appending = self.store.log.append(log_entries, IOFlushed::noop());
            self.runtime.block_on(appending).unwrap();
        }
        let mut outcome = self.machine.apply(entry);
        let changes = std::mem::take(&mut outcome.changes);
        let position = at(self.next_index);
        self.next_index += 1;
        let state = &self.store.state;
        state
            .record(position, None, &self.machine, changes)
            .unwrap();
        outcome
    }

    /// Applies `commands` as one entry from connection 1.
    pub(super) fn apply_commands(&mut self, commands: Vec<Command>) -> Outcome {
        let entry = batch_entry(self.next_index, self.next_seq, 1, commands);
        self.next_seq += 1;
        self.apply(&entry)
    }

    pub(super) fn put(&mut self, body: impl Into<Bytes>) -> JobId {
        let job = self.machine.rows().find_map(|row| match row {
            trellis_queue::Row::Meta(meta) => Some(JobId(meta.next_job)),
            _ => None,
        });
        self.apply_commands(vec![put(body)]);
        job.unwrap()
    }

    pub(super) fn pin_body(&self, job: JobId, bytes: usize) -> PinnedBody {
        let bytes = u32::try_from(bytes).unwrap();
        self.store.state.bodies().pin_body(job, bytes)
    }

    /// Closes the open window, and waits until all windows are written.
    pub(super) fn write_all(&self) {
        self.store.state.write_all(&self.machine);
    }

    /// Waits until the closed windows are written, and leaves the open window as it is.
    pub(super) fn wait_for_closed_windows(&self) {
        eventually(|| self.store.state.oldest_window_age(), Option::is_none);
    }

    pub(super) fn snapshot(&self) -> Arc<dyn Snapshot> {
        let building = self.begin_snapshot();
        self.runtime.block_on(building).unwrap()
    }

    pub(super) fn begin_snapshot(&self) -> BoxFuture<'static, io::Result<Arc<dyn Snapshot>>> {
        self.store.state.begin_snapshot(&self.machine).unwrap()
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    pub(super) fn apply_membership(&mut self, membership: &Membership) {
        let log_entries = vec![super::entry(self.next_index, 10)];
        let appending = self.store.log.append(log_entries, IOFlushed::noop());
        self.runtime.block_on(appending).unwrap();
        let state = &self.store.state;
        let position = at(self.next_index);
        state
            .record(position, Some(membership), &self.machine, Vec::new())
            .unwrap();
        self.next_index += 1;
    }
}

pub(super) fn open_incarnation() -> trellis_queue::Entry {
    trellis_queue::Entry {
        timestamp: Timestamp(1),
        content: EntryContent::Leader(vec![LeaderCommand::OpenIncarnation(INCARNATION)]),
    }
}

/// Returns the entry at `index`, with one batch of commands from one connection.
pub(super) fn batch_entry(
    index: u64,
    seq: u64,
    connection: u64,
    commands: Vec<Command>,
) -> trellis_queue::Entry {
    let connection = ConnectionId(connection);
    let items = commands
        .into_iter()
        .map(|command| BatchItem {
            connection,
            command,
        })
        .collect();
    let batch = Batch {
        incarnation: INCARNATION,
        seq,
        items,
    };
    trellis_queue::Entry {
        timestamp: Timestamp(index * 100),
        content: EntryContent::Batches(vec![batch]),
    }
}

pub(super) fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).unwrap()
}

pub(super) fn put(body: impl Into<Bytes>) -> Command {
    Command::Put {
        tube: tube("mail"),
        priority: Priority(10),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: body.into(),
    }
}

pub(super) fn reserve() -> Command {
    Command::Reserve {
        tubes: vec![tube("mail")],
        timeout: Some(Seconds(0)),
    }
}

pub(super) fn delete(job: JobId) -> Command {
    Command::Delete { job }
}
