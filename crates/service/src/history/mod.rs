//! Message history (docs/adr/0019).

mod render;
pub(crate) mod resend;
pub(crate) mod search;
pub(crate) mod timeline;
