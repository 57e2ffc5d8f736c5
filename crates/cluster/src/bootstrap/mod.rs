//! Creates a cluster, or brings a node without a log entry into one. See design 12.3 and 12.4.

pub(crate) mod plan;
pub(crate) mod replacement;
pub(crate) mod task;
