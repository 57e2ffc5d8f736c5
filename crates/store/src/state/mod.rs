//! The mirror of the machine: what apply decided in memory, written behind it.
//!
//! A restart loads what was durable and replays the log from there, so nothing here needs a
//! write-ahead log; what it needs is that every state that can be found on disk is exactly that of
//! one applied index. Source: design 10.1 and 10.9.

mod backup;
mod blob_gc;
mod bodies;
mod context;
mod current_file;
mod dirty_set;
mod generation;
mod history;
mod loading;
mod read_view;
mod schema;
mod store;
mod window;
mod writer;

pub use backup::{BackupMetadata, BackupPoint};
pub use store::RocksStateStore;

pub(crate) use current_file::CurrentFile;
pub(crate) use generation::Generation;
#[cfg(test)]
pub(crate) use loading::verify_state_and_inspect;
pub(crate) use loading::{read_position_at, verify_state};
pub(crate) use window::WriteWindow;
