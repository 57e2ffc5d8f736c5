//! Actions on messages.

pub(crate) mod batch;
pub(crate) mod content;
pub(crate) mod ids;
pub(crate) mod receive;
pub(crate) mod send;
pub(crate) mod settle;
