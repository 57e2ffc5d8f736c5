//! Creates a cluster, or brings a node without a log entry into one. See design 12.3 and 12.4.
//!
//! `plan` decides and `task` carries out its steps, also for a node that replaces a dead one.
//! `replacement` concerns something else: a whole cluster that a restore or recovery has created in
//! place of another. `siblings` looks for a second such cluster, and `ancestry` decides between
//! them. `alone` handles a node that formed its own cluster before it was told of the others.

pub(crate) mod alone;
mod ancestry;
pub(crate) mod plan;
pub(crate) mod replacement;
pub(crate) mod siblings;
pub(crate) mod task;
