//! The *stored state*: a copy of the in-memory state machine in RocksDB, written asynchronously.
//!
//! The Raft log already makes every entry durable. The stored state exists so that the log can be
//! purged, so that a restart replays only the end of the log, and to hold the job bodies and the
//! message history, which the state machine does not keep in memory. `apply` never reads from
//! RocksDB.
//!
//! A change reaches the disk in four steps:
//!
//! 1. **Recorded.** After each entry, `apply` passes its changes to [`RocksStateStore`]. The
//!    `DirtySet` keeps the changed keys and the new bodies.
//! 2. **Closed.** With the first entry after 200 ms or 32 MiB of changes (by default), the current
//!    rows of those keys are encoded into a [`WriteWindow`], which joins the `WindowQueue`. This
//!    happens between two entries, so a window reflects exactly one applied index. A job that was
//!    created and deleted in the meantime is left out.
//! 3. **Written.** The writer thread waits until the log is synced up to that index. It then writes
//!    the window, with its applied index and digest, as one `WriteBatch`. RocksDB's write-ahead log
//!    is disabled, so the window is now only in memtables.
//! 4. **Durable.** The flusher thread flushes all column families atomically, once enough data is
//!    unflushed or a restart would have to replay too much log. Building a snapshot also flushes.
//!    Only then may the log be purged up to that index.
//!
//! After a crash, RocksDB contains the state of the last flush. The node loads it, checks its
//! digest, and replays the log from its applied index. If the writer falls behind, the open window
//! grows to its size limit and then `apply` blocks.
//!
//! Installing a snapshot creates a new RocksDB database, a [`Generation`], and switches to it by
//! replacing the [`CurrentFile`].
//!
//! Invariants:
//! - The rows on disk are always those of exactly one applied index (design 10.1). Only history
//!   records may be ahead of it.
//! - That index does not exceed the synced log, except directly after a snapshot was installed
//!   (design 10.2).
//! - A body remains readable while it is pinned for a reply, even if its job is deleted
//!   (design 10.6).
//!
//! Lock order: the mutex of the threads, the snapshot build lock, the dirty set, the window queue,
//! and then any one of the current generation, the body cache, the pin counts and the watermarks.
//! See design 10.9 and ADR 0001.

mod backup;
mod blob_gc;
mod body_cache;
mod context;
mod current_file;
mod deferred_copies;
mod dirty_set;
mod generation;
mod history;
mod history_view;
mod install;
mod loading;
mod pin_counts;
mod pins;
mod read_view;
mod salvage;
mod saved_history;
mod schema;
mod store;
mod tube_rows;
mod window;
mod window_queue;
mod writer;

pub use backup::{BackupMetadata, BackupPoint};
pub use salvage::SalvageSummary;
pub use store::RocksStateStore;

pub(crate) use current_file::CurrentFile;
pub(crate) use generation::Generation;
#[cfg(test)]
pub(crate) use loading::verify_state_and_inspect;
pub(crate) use loading::{
    load_read_only, read_applied_index, read_position_at, verify_checksums, verify_state,
};
pub(crate) use salvage::copy_readable;
pub(crate) use window::WriteWindow;
