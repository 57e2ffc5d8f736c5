//! Sharding: how one client connection spans several Raft groups.
//!
//! A *group* (shard) is a complete cluster with its own log. The *routing table* assigns each tube
//! to one group, and a job's ID contains the number of its group. A client can connect to any node,
//! and must see a single server. That node's group is the client's *home* group.
//!
//! No log entry spans groups, so the client's node does the combining. Each connection has a
//! *router*, which keeps the used tube and the watch list. In every group that the client needs,
//! the router opens a *group session*: an ordinary session that holds the client's reservations and
//! tube references there.
//!
//! ```text
//! client -- router --+-- group session on this node (home group)
//!                    +-- link -- group session on a node of group 1
//!                    +-- link -- group session on a node of group 2
//! ```
//!
//! Most commands go to the one group that owns their tube or job. `stats` and `list-tubes` go to
//! all groups. A reserve that involves several groups polls them and reserves from the one with the
//! best job; if none has a job, it waits for a notification.
//!
//! Invariants:
//! - Replies reach the client in request order. The router waits for the outstanding replies before
//!   it sends a command to a different group.
//! - A reserve is submitted to one group at a time, so it yields at most one job.
//! - If a session in another group is lost, the router retries through another node. It disconnects
//!   the client instead if the client had a reservation there, or if the outcome of a write is
//!   unknown.
//!
//! [`router`](crate::router) makes these decisions without I/O, and `client` runs it in a task.
//! `link` carries group sessions and API requests between groups, and `notify` wakes the waiting
//! reserves. `admin` changes the routing table, `rollout` distributes it, and `lineage` recognizes
//! restored groups. `reunion` updates the table of a restored group 0. See design 17 and
//! ADR 0013.

mod admin;
mod adopt;
pub(crate) mod client;
mod handle;
mod held_lists;
mod lineage;
pub(crate) mod link;
mod merge;
pub(crate) mod notify;
mod outages;
mod overview;
pub(crate) mod probe;
pub(crate) mod reachability;
mod replace;
mod replace_report;
mod reunion;
pub(crate) mod rollout;
pub(crate) mod state;
mod stranded;
mod table;
mod version;
pub(crate) mod warnings;

pub use handle::Groups;
pub use link::{
    forward::{ForwardError, ForwardedResponse, RemoteWorker},
    peer_api::{BackupChunks, Backups, PeerApi},
};
