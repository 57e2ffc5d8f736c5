//! Operations on the message history, which records delivery attempts and finished messages
//! (ADR 0019).

pub(crate) mod cache;
pub(crate) mod copy;
pub(crate) mod identity;
pub(crate) mod job_index;
pub(crate) mod names;
pub(crate) mod render;
pub(crate) mod report;
pub(crate) mod resend;
pub(crate) mod resend_batch;
pub(crate) mod search;
mod summary;
pub(crate) mod timeline;
