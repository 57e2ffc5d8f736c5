//! A FUSE file system that injects disk faults.
//!
//! The file system is mounted under one node's data directory. A write is visible at once, but is
//! durable only after a sync, and a *power cut* discards what is not durable. The durable bytes of
//! each file are stored in a *backing file* on a real disk. Directories and unsynced data exist
//! only in memory, so the contents last only as long as the process that serves the mount. Tests
//! inject faults by sending commands over a Unix socket ([`control::HELP`]).
//!
//! What becomes durable when:
//! - A file's contents and size: when the file is synced (`fsync` and `fdatasync` are equivalent),
//!   or when it has more than 64 MiB of unsynced writes, which imitates the kernel's writeback.
//! - Directory entries (create, rename, link, unlink): by default with any later sync, as on a
//!   journaling file system. After the command `names strict`, only with a sync of their own
//!   directory, as POSIX specifies. In that mode, one half of a rename between two directories can
//!   survive without the other.
//! - Permissions and owner: immediately.
//!
//! Architecture invariant: [`disk`] handles neither FUSE requests nor sockets, and takes all its
//! randomness from a seed.

pub mod control;
pub mod disk;
pub mod fault;
pub mod faulty_fs;
pub mod fuse;
mod mount;
mod server;

pub use mount::Mount;
pub use server::{MountArgs, serve};
