//! The log in files of a fixed size that are written again and again.
//!
//! A *segment* is a file of zeros or of what was once written into it; a *group* is what one call
//! of [`LogEngine::write`](super::LogEngine::write) writes: whole sectors, one behind the other in
//! one segment, with one write and one sync. A segment that holds nothing any more that counts is a
//! spare, and is written again from its beginning. docs/adr/0007 has the reasons, and what was
//! thought of crashes and damage.

mod active;
mod atomic_write;
mod engine;
mod index;
mod pool;
mod reader;
mod record;
mod recovery;
mod sector;
mod segment;
#[cfg(test)]
mod tests;
#[cfg(feature = "tamper")]
mod torn_write;

pub(crate) use engine::SegmentLog;
#[cfg(feature = "tamper")]
pub(crate) use torn_write::inject_torn_write;
