//! Decides whether the cluster can lose a node, and collects warnings (design 19).
//!
//! Each node adds a *self-check* to its reports. The leader combines these with the progress of
//! replication, and returns its *assessment* to every node. A *guard*, such as a drain, does not
//! rely on that periodic result: it has the leader collect new evidence first.

pub(crate) mod current;
mod differences;
mod evidence;
pub(crate) mod guard;
pub(crate) mod self_check;
pub(crate) mod state;
pub(crate) mod verdict;
