//! Confirms leadership for linearizable reads (design 8.1).

mod acks;
mod batcher;

pub(crate) use acks::AckTracker;
pub(crate) use batcher::ReadIndexBatcher;
