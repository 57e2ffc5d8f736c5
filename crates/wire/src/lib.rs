//! Layer 1: codecs for the beanstalkd protocol, beanstalkd's binlog files and the Adf.QueueServer
//! protocol.
//!
//! This crate uses no I/O, clock, tokio or unordered maps. It must not panic on any input, and
//! allocates only for bytes that were received, not for lengths that a peer announces.

pub mod adf;
pub mod beanstalk;
pub mod binlog;
