//! The checks that a node makes with its peers at every start, before it may run Raft. See design 12.5.

pub(crate) mod duplicate;
pub(crate) mod duplicate_tracker;
pub(crate) mod hello;
pub(crate) mod missing;
pub(crate) mod requests;
pub(crate) mod survey;
pub(crate) mod task;
