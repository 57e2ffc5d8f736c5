//! Where jobs go: a running server, a new backup or a binlog directory.

pub(super) mod api;
pub(super) mod messages;
pub(super) mod queues;
pub(super) mod server;
pub(super) mod to_backup;
pub(super) mod to_binlog;
