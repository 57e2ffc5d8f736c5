//! What consensus asks of the state's place on disk.

use std::{any::Any, fmt, io, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use trellis_queue::{Change, Machine};
use trellis_types::JobId;

use crate::{HistorySource, Membership, Position};

/// What a store holds of the state.
#[derive(Debug, Default)]
pub struct LoadedState {
    /// The machine.
    pub machine: Machine,
    /// The last entry in it; `None` if it is empty.
    pub applied: Option<Position>,
    /// The last membership in it.
    pub membership: Membership,
}

/// Where the state is mirrored, behind apply. An error of any of these is a failed disk: the
/// process stops ([`fail_stop`](crate::fail_stop)).
///
/// Source: design 10.
pub trait StateStore: Send + Sync + 'static {
    /// What is there: at start, and again after [`Self::install`].
    ///
    /// # Errors
    ///
    /// The disk fails or holds what is no state.
    fn load(&self) -> io::Result<LoadedState>;

    /// After every entry, in order: `changes` have happened, `machine` is at `applied`. Quick: marks
    /// keys as dirty and keeps the bodies. `membership` comes with membership entries only.
    ///
    /// # Errors
    ///
    /// An earlier write in the background failed.
    fn record(
        &self,
        applied: Position,
        membership: Option<&Membership>,
        machine: &Machine,
        changes: Vec<Change>,
    ) -> io::Result<()>;

    /// Whether another entry may be recorded at once: two full windows are the bound.
    fn has_capacity(&self) -> bool;

    /// Waits for [`Self::has_room`].
    ///
    /// # Errors
    ///
    /// The write that would make room failed.
    fn wait_for_capacity(&self) -> BoxFuture<'_, io::Result<()>>;

    /// Where bodies are read.
    fn bodies(&self) -> Arc<dyn BodyStore>;

    /// Freezes the state as it is now, between two entries. The future writes it down and makes it
    /// the current snapshot; it runs beside apply. Position and membership of the snapshot are read
    /// from what was written (design 10.4). If [`Self::install`] overtakes it the result is thrown
    /// away with its files, and the future yields the current snapshot instead.
    ///
    /// # Errors
    ///
    /// The disk fails.
    fn begin_snapshot(
        &self,
        machine: &Machine,
    ) -> io::Result<BoxFuture<'static, io::Result<Arc<dyn Snapshot>>>>;

    /// The newest durable snapshot.
    ///
    /// # Errors
    ///
    /// The disk fails.
    fn current_snapshot(&self) -> io::Result<Option<Arc<dyn Snapshot>>>;

    /// Why a snapshot of so many bytes has no room beside the present state; `None` if it has.
    fn snapshot_space_error(&self, _bytes: u64) -> Option<String> {
        None
    }

    /// A place for a snapshot that is on its way. Dropped unfinished, its files go.
    ///
    /// # Errors
    ///
    /// The disk fails.
    fn receive_snapshot(&self) -> io::Result<Box<dyn SnapshotReceiver>>;

    /// Replaces the state by a finished snapshot (design 10.5): stops the old generation's writer,
    /// drops its dirty rows, and is done only when the new generation and the pointer to it are
    /// durable. `received` is what [`Self::receive_snapshot`] of the same store gave; its position
    /// must be `expected`. It is then also the current snapshot.
    ///
    /// # Errors
    ///
    /// The disk fails, or the files do not hold what they should.
    fn install(
        &self,
        received: Box<dyn SnapshotReceiver>,
        expected: Position,
    ) -> BoxFuture<'_, io::Result<LoadedState>>;

    /// The local log is durable up to and including `index`; design 10.2: no window beyond it is
    /// written. Called often, from any thread.
    fn log_flushed(&self, index: u64);

    /// The leader lacks entries that this node knows to be committed. A durable store quarantines the node, so that
    /// an operator can recover them.
    fn on_lost_commits(&self, reason: &str) {
        tracing::error!(why = reason, "refusing the leader's entries");
    }
}

/// Reads what only the store has: the bodies of jobs, and message history.
pub trait BodyStore: Send + Sync {
    /// The body of `job`, `bytes` long, is owed to a connection. Quick, reads nothing. The job
    /// exists, or existed when the answer that owes it was made in the apply that is going on.
    fn pin_body(&self, job: JobId, bytes: u32) -> PinnedBody;

    /// The history up to the last entry of `machine`. Quick. To be called between two entries
    /// ([`Consensus::between_entries`](crate::Consensus::between_entries)).
    fn history(&self, machine: &Machine) -> Box<dyn HistorySource>;
}

/// A body that is owed to a connection. While it lives the body can be read, even if the job is
/// deleted meanwhile (design 10.6).
pub struct PinnedBody {
    bytes: u32,
    trailer_bytes: u32,
    body: PinnedContent,
}

enum PinnedContent {
    Inline(Bytes),
    Stored(Box<dyn BodySource>),
}

/// A body that a store keeps readable.
pub trait BodySource: Send + Sync {
    /// The body, if it is in memory.
    fn in_memory(&self) -> Option<Bytes>;

    /// Whether the body is in memory because of this; stays as it is until [`Self::read`].
    fn holds_memory(&self) -> bool {
        self.in_memory().is_some()
    }

    /// The body, from disk if need be: may block.
    ///
    /// # Errors
    ///
    /// The disk fails or the body is not what was put.
    fn read(&self) -> io::Result<Bytes>;
}

impl PinnedBody {
    /// A body that is at hand.
    pub fn from_bytes(body: Bytes) -> Self {
        Self {
            bytes: u32::try_from(body.len()).unwrap_or(u32::MAX),
            trailer_bytes: 0,
            body: PinnedContent::Inline(body),
        }
    }

    /// A body of `bytes` bytes that a store keeps.
    pub fn from_source(bytes: u32, body: impl BodySource + 'static) -> Self {
        Self {
            bytes,
            trailer_bytes: 0,
            body: PinnedContent::Stored(Box::new(body)),
        }
    }

    /// Omits the last `trailer_bytes` of the stored body from its length and content. 0 includes them again.
    #[must_use]
    pub fn without_trailer(self, trailer_bytes: u32) -> Self {
        Self {
            trailer_bytes,
            ..self
        }
    }

    /// Its length, known without reading it.
    pub fn bytes(&self) -> u32 {
        self.bytes.saturating_sub(self.trailer_bytes)
    }

    /// The memory that reading it takes, which includes the trailer.
    pub fn stored_bytes(&self) -> u32 {
        self.bytes
    }

    fn strip_trailer(&self, mut stored: Bytes) -> Bytes {
        stored.truncate(stored.len().saturating_sub(self.trailer_bytes as usize));
        stored
    }

    /// The body, if it is in memory.
    pub fn in_memory(&self) -> Option<Bytes> {
        match &self.body {
            PinnedContent::Inline(body) => Some(body.clone()),
            PinnedContent::Stored(body) => body.in_memory(),
        }
        .map(|stored| self.strip_trailer(stored))
    }

    /// Whether the body is in memory because of this.
    pub fn holds_memory(&self) -> bool {
        match &self.body {
            PinnedContent::Inline(_) => true,
            PinnedContent::Stored(body) => body.holds_memory(),
        }
    }

    /// The body, from disk if need be: may block, so not on an async task.
    ///
    /// # Errors
    ///
    /// The disk fails or the body is not what was put.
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

/// One file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// Its name, without any folder.
    pub name: String,
    /// Its length in bytes.
    pub len: u64,
    /// CRC-32C of its content.
    pub crc32c: u32,
}

/// A durable snapshot. While it lives its files stay, even when a newer one has taken its place.
pub trait Snapshot: Send + Sync {
    /// The last entry in it.
    fn position(&self) -> Position;

    /// The last membership in it.
    fn membership(&self) -> Membership;

    /// Its files, in the order in which they are to be sent.
    fn files(&self) -> Vec<SnapshotFile>;

    /// `len` bytes of file `name` from `offset`; fewer only at its end. May block.
    ///
    /// # Errors
    ///
    /// The disk fails.
    fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Bytes>;
}

/// Takes in a snapshot file by file. May block. An error of kind
/// [`InvalidData`](io::ErrorKind::InvalidData) blames the sender; any other is a failed disk.
pub trait SnapshotReceiver: Any + Send {
    /// The bytes of `file` follow. Its name is checked by the receiver: no folders, no surprises.
    ///
    /// # Errors
    ///
    /// See [`SnapshotReceiver`].
    fn begin_file(&mut self, file: &SnapshotFile) -> io::Result<()>;

    /// The next bytes of the file begun last.
    ///
    /// # Errors
    ///
    /// See [`SnapshotReceiver`].
    fn write(&mut self, chunk: &[u8]) -> io::Result<()>;

    /// All files are complete: lengths and checksums are those promised, everything is durable.
    ///
    /// # Errors
    ///
    /// See [`SnapshotReceiver`].
    fn finish(&mut self) -> io::Result<()>;
}
