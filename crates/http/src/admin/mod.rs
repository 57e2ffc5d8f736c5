//! The admin port: probes, metrics and cluster operations.
//!
//! It has its own thread and runtime, so that a busy main runtime neither fails a probe nor hides
//! that it is stuck. Changes run on the main runtime.

mod access;
mod actions;
mod backup;
mod groups;
pub(crate) mod metrics;
pub(crate) mod port;
mod probes;
mod queues;
pub(crate) mod scrape;
pub(crate) mod state;
