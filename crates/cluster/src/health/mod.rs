//! Health reporting.
//!
//! Every node sends the leader a report twice a second, and receives the table of all members'
//! reports in return (`reports`, `member_table`). The rest builds on that table:
//!
//! - `contact` judges whether a member is there, and `greetings` calls those that seem missing.
//! - `checks`, `status` and `tls` describe the node to probes and operators.
//! - `writes` decides whether a node that cannot write to its disk is ready.
//! - `digests` and `divergence` detect replicas whose states differ.
//! - `freshness` and `leader_positions` tell whether this node's state is out of date.
//!
//! `stall` detects a log writer or `apply` that makes no progress. See design 9 to 11.

pub(crate) mod checks;
pub(crate) mod contact;
pub(crate) mod digests;
pub(crate) mod divergence;
pub(crate) mod freshness;
pub(crate) mod greetings;
pub(crate) mod leader_positions;
pub(crate) mod member_table;
pub(crate) mod reports;
pub(crate) mod stall;
pub(crate) mod status;
mod tls;
mod writes;
