//! Message move tasks. A request stores the task in a replicated document, and the leader carries
//! it out.

pub(crate) mod actions;
pub(crate) mod runner;
pub(crate) mod task;
