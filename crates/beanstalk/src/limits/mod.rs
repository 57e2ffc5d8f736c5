//! The limits that all connections share, so that no set of clients can exhaust the memory of a
//! node.

pub(crate) mod allowance;
pub(crate) mod large_bodies;
pub(crate) mod memory_budget;
pub(crate) mod pipelined_puts;
