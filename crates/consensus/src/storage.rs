//! The interfaces through which consensus stores the state machine's state, job bodies and
//! snapshots.
//!
//! The state machine is in memory. After each entry, consensus passes the changes to a
//! [`StateStore`], which collects them into *windows* and writes each window atomically in the
//! background. A window is written only once the local log is synced up to its last entry, so the
//! stored state is never ahead of the log. At startup, the node loads the stored state and replays
//! the log from its position.
//!
//! Job bodies are not part of the state machine. They are read from the [`BodyStore`]. See
//! design 10.

use std::{any::Any, fmt, io, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use trellis_queue::{Change, Machine};
use trellis_types::JobId;

use crate::{HistorySource, Membership, Position};

/// The state that a [`StateStore`] has loaded from disk or from a snapshot.
#[derive(Debug, Default)]
pub struct LoadedState {
    pub machine: Machine,
    /// The last entry that `machine` includes, or `None` if the state is empty.
    pub applied: Option<Position>,
    /// The latest applied membership.
    pub membership: Membership,
}

/// The durable copy of the state machine, which is written asynchronously after `apply`.
///
/// Once the state is loaded, consensus treats an error as a disk failure and calls
/// [`fail_stop`](crate::fail_stop). The exceptions are invalid data, a full disk and an unsupported
/// feature level while a snapshot is being received.
pub trait StateStore: Send + Sync + 'static {
    /// Loads the stored state at startup. Fails if the disk fails or the data is invalid.
    fn load(&self) -> io::Result<LoadedState>;

    /// Records the `changes` of the entry at `applied`. Consensus calls this after every entry, in
    /// order, with `machine` at that entry. `membership` is set only for membership entries.
    ///
    /// This must be fast, because the machine is locked meanwhile. The changes are written in the
    /// background. The call fails if an earlier background write has failed.
    fn record(
        &self,
        applied: Position,
        membership: Option<&Membership>,
        machine: &Machine,
        changes: Vec<Change>,
    ) -> io::Result<()>;

    /// Returns whether another entry may be recorded now. This is false while too many windows are
    /// waiting to be written (design 10.9).
    fn has_capacity(&self) -> bool;

    /// Waits until [`Self::has_capacity`] is true. Fails if a background write has failed.
    fn wait_for_capacity(&self) -> BoxFuture<'_, io::Result<()>>;

    fn bodies(&self) -> Arc<dyn BodyStore>;

    /// Freezes the state at the current entry. The returned future writes the snapshot and makes it
    /// the current one, concurrently with `apply`. The snapshot's position and membership are read
    /// from the written data (design 10.4).
    ///
    /// If [`Self::install`] replaces the state in the meantime, the future discards its files and
    /// returns the current snapshot instead.
    fn begin_snapshot(
        &self,
        machine: &Machine,
    ) -> io::Result<BoxFuture<'static, io::Result<Arc<dyn Snapshot>>>>;

    /// Returns the latest durable snapshot.
    fn current_snapshot(&self) -> io::Result<Option<Arc<dyn Snapshot>>>;

    /// Returns the reason why a snapshot of the given size does not fit on the disk in addition to
    /// the current state, or `None` if it fits.
    fn snapshot_space_error(&self, _bytes: u64) -> Option<String> {
        None
    }

    /// Creates the destination for an incoming snapshot. Dropping it before it is installed deletes
    /// its files.
    fn receive_snapshot(&self) -> io::Result<Box<dyn SnapshotReceiver>>;

    /// Replaces the state with a received snapshot, which also becomes the current snapshot
    /// (design 10.5). This stops the old state's writer and discards its unwritten changes. It
    /// completes only when the new state and the pointer to it are durable.
    ///
    /// `received` must be a finished receiver from this store's [`Self::receive_snapshot`]. Fails
    /// if the disk fails, the files are invalid, or their position is not `expected`.
    fn install(
        &self,
        received: Box<dyn SnapshotReceiver>,
        expected: Position,
    ) -> BoxFuture<'_, io::Result<LoadedState>>;

    /// Reports that the local log is synced up to and including `index`. The store must not write a
    /// window beyond that index (design 10.2). This is called often, from any thread.
    fn log_flushed(&self, index: u64);

    /// Returns false if the store learns of synced entries directly from the log.
    /// [`Self::log_flushed`] is then called only at startup, which saves a task wakeup per entry.
    fn needs_log_progress(&self) -> bool {
        true
    }

    /// Called when the leader lacks entries that this node knows to be committed. A durable store
    /// quarantines the node, so that an operator can recover them.
    fn on_lost_commits(&self, reason: &str) {
        tracing::error!(why = reason, "refusing the leader's entries");
    }
}

/// Reads the data that the state machine does not keep in memory: job bodies and message history.
pub trait BodyStore: Send + Sync {
    /// Keeps the body of `job`, which is `bytes` long, readable until a reply has been sent. This
    /// is fast and does not read the disk.
    ///
    /// The job must exist, or must have existed when the entry that is being applied produced the
    /// reply.
    fn pin_body(&self, job: JobId, bytes: u32) -> PinnedBody;

    /// Returns a view of the message history up to the last entry of `machine`. This is fast. It
    /// must be called from [`Consensus::between_entries`](crate::Consensus::between_entries).
    fn history(&self, machine: &Machine) -> Box<dyn HistorySource>;

    /// Returns whether changes arrive faster than they can be written to disk. Callers should then
    /// postpone bulk work, so that `apply` does not have to wait for the disk.
    fn has_backlog(&self) -> bool {
        false
    }
}

/// A job's body that is waiting to be sent to a client. The body stays readable while this value
/// exists, even if the job is deleted (design 10.6).
pub struct PinnedBody {
    /// The stored length, including the trailer.
    bytes: u32,
    /// The length of the trailer, metadata that is stored after the body and not delivered with it
    /// (design 16.8).
    trailer_bytes: u32,
    body: PinnedContent,
}

enum PinnedContent {
    Inline(Bytes),
    Stored(Box<dyn BodySource>),
}

/// A store's handle to a body that it keeps readable.
pub trait BodySource: Send + Sync {
    /// Returns the body if it is available without reading the disk.
    fn in_memory(&self) -> Option<Bytes>;

    /// Returns whether this handle itself keeps the body in memory, rather than finding it in a
    /// cache. Only [`Self::read`] changes the result.
    fn holds_memory(&self) -> bool {
        self.in_memory().is_some()
    }

    /// Returns the body, from disk if necessary, so this may block. Fails if the disk fails or the
    /// body is missing or corrupt.
    fn read(&self) -> io::Result<Bytes>;

    /// Returns whether the body is on another node. Only [`Self::download`] can then return it.
    fn is_remote(&self) -> bool {
        false
    }

    /// Requests a remote body at once, and returns a future for it. This works only once. Returns
    /// `None` for a local body.
    fn download(&mut self) -> Option<BoxFuture<'static, io::Result<Bytes>>> {
        None
    }
}

impl PinnedBody {
    /// Wraps a body that is already in memory.
    pub fn from_bytes(body: Bytes) -> Self {
        Self {
            bytes: u32::try_from(body.len()).unwrap_or(u32::MAX),
            trailer_bytes: 0,
            body: PinnedContent::Inline(body),
        }
    }

    /// Wraps a body of `bytes` bytes that a store keeps readable.
    pub fn from_source(bytes: u32, body: impl BodySource + 'static) -> Self {
        Self {
            bytes,
            trailer_bytes: 0,
            body: PinnedContent::Stored(Box::new(body)),
        }
    }

    /// Omits the last `trailer_bytes` of the stored body from its length and content. Passing 0
    /// includes them again.
    #[must_use]
    pub fn without_trailer(self, trailer_bytes: u32) -> Self {
        Self {
            trailer_bytes,
            ..self
        }
    }

    /// Returns the body's length without the trailer. This does not read the body.
    pub fn bytes(&self) -> u32 {
        self.bytes.saturating_sub(self.trailer_bytes)
    }

    /// Returns the length including the trailer, which is the memory needed to read the body.
    pub fn stored_bytes(&self) -> u32 {
        self.bytes
    }

    fn strip_trailer(&self, mut stored: Bytes) -> Bytes {
        stored.truncate(stored.len().saturating_sub(self.trailer_bytes as usize));
        stored
    }

    /// Returns the body if it is available without reading the disk.
    pub fn in_memory(&self) -> Option<Bytes> {
        match &self.body {
            PinnedContent::Inline(body) => Some(body.clone()),
            PinnedContent::Stored(body) => body.in_memory(),
        }
        .map(|stored| self.strip_trailer(stored))
    }

    /// Returns whether this value itself keeps the body in memory, rather than finding it in a
    /// cache.
    pub fn holds_memory(&self) -> bool {
        match &self.body {
            PinnedContent::Inline(_) => true,
            PinnedContent::Stored(body) => body.holds_memory(),
        }
    }

    /// See [`BodySource::is_remote`].
    pub fn is_remote(&self) -> bool {
        matches!(&self.body, PinnedContent::Stored(body) if body.is_remote())
    }

    /// Requests the body at once if it is remote. The future returns a body that can be read.
    pub fn into_local(mut self) -> impl Future<Output = io::Result<Self>> + Send {
        let download = match &mut self.body {
            PinnedContent::Inline(_) => None,
            PinnedContent::Stored(body) => body.download(),
        };
        async move {
            if let Some(download) = download {
                self.body = PinnedContent::Inline(download.await?);
            }
            Ok(self)
        }
    }

    /// Returns the body, from disk if necessary. This may block, so it must not run on an async
    /// task. Fails if the disk fails or the body is missing or corrupt.
    pub fn read(&self) -> io::Result<Bytes> {
        match &self.body {
            PinnedContent::Inline(body) => Ok(body.clone()),
            PinnedContent::Stored(body) => body.read(),
        }
        .map(|stored| self.strip_trailer(stored))
    }
}

impl fmt::Debug for PinnedBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PinnedBody({} bytes)", self.bytes)
    }
}

/// The name, length and checksum of one file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The file name, without a directory.
    pub name: String,
    /// The length in bytes.
    pub len: u64,
    /// The CRC-32C of the whole file.
    pub crc32c: u32,
}

/// A durable snapshot. Its files are kept while this value exists, even if a newer snapshot has
/// replaced it.
pub trait Snapshot: Send + Sync {
    /// Returns the last entry that the snapshot includes.
    fn position(&self) -> Position;

    /// Returns the membership as of the snapshot's last entry.
    fn membership(&self) -> Membership;

    /// Returns the snapshot's files in the order in which they must be sent.
    fn files(&self) -> Vec<SnapshotFile>;

    /// Checks that the files were intact when their checksums were computed. This may block for
    /// minutes.
    fn verify(&self) -> io::Result<()>;

    /// Reads `len` bytes of the file `name`, starting at `offset`, or fewer at the end of the file.
    /// This may block.
    fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Bytes>;
}

/// Writes an incoming snapshot, one file after another. Its methods may block.
///
/// An error of kind [`InvalidData`](io::ErrorKind::InvalidData) means that the sender's data is
/// invalid, and [`StorageFull`](io::ErrorKind::StorageFull) that the snapshot does not fit. An
/// error that wraps an [`UnsupportedLevelError`](crate::UnsupportedLevelError) means that the
/// snapshot needs a newer binary. Any other I/O error is a disk failure.
pub trait SnapshotReceiver: Any + Send {
    /// Starts the next file. The implementation must validate its name, which comes from the
    /// network, and reject paths.
    fn begin_file(&mut self, file: &SnapshotFile) -> io::Result<()>;

    /// Appends `chunk` to the current file.
    fn write(&mut self, chunk: &[u8]) -> io::Result<()>;

    /// Verifies the announced lengths and checksums, and makes all files durable.
    fn finish(&mut self) -> io::Result<()>;
}
