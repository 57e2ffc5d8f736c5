//! Where jobs come from: a running server, a backup or a binlog directory.

pub(super) mod backup_file;
pub(super) mod binlog_dir;
pub(super) mod bodies;
pub(super) mod file;
pub(super) mod managed;
pub(super) mod server;
