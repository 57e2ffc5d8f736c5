//! The checks that a node makes with its peers at every start, before it may run Raft. See
//! design 12.5.
//!
//! `task` runs the checks and `requests` sends their hellos. `hello` detects a removed node or a
//! stale data directory, and `duplicate` a second process with the same ID. `missing` keeps a
//! member that has lost its disk from starting a second cluster, with the state in `calls`.
//! `own_port` explains an advertised port that leads nowhere. `survey` sends hellos for offline
//! commands.

pub(crate) mod calls;
pub(crate) mod duplicate;
pub(crate) mod duplicate_tracker;
pub(crate) mod hello;
pub(crate) mod missing;
pub(crate) mod own_port;
pub(crate) mod requests;
pub(crate) mod survey;
pub(crate) mod task;
