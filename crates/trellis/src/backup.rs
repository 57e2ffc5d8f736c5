//! Backup files, for the commands that write, read and list them.

pub(crate) mod directory;
pub(crate) mod files;
pub(crate) mod reader;
mod selection;
pub(crate) mod summary;

pub(crate) use directory::with_latest;
pub(crate) use files::BackupTarget;
