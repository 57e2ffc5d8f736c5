//! Operations on the message history, which records delivery attempts and finished messages
//! (ADR 0019).

pub(crate) mod cache;
pub(crate) mod copy;
pub(crate) mod exits;
pub(crate) mod identity;
pub(crate) mod job_index;
pub(crate) mod names;
pub(crate) mod originals;
pub(crate) mod render;
pub(crate) mod report;
pub(crate) mod resend;
pub(crate) mod search;
pub(crate) mod sender;
mod separate_resolution;
mod summary;
pub(crate) mod timeline;
