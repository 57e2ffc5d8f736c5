//! Backup files, for the commands that write, read and list them.

mod args;
mod commands;
pub(crate) mod coverage;
mod directory;
mod download;
mod files;
mod reader;
mod selection;
mod summary;

pub use args::{BackupCommand, SaveArgs};
pub use commands::run;
pub use directory::with_latest;
pub(crate) use download::{probe_copy, save_tubes};
pub(crate) use files::BackupTarget;
pub use reader::{backup_failure, open};
pub use summary::{BackupSummary, job_counts};
