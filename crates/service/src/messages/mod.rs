//! Operations on messages.

pub(crate) mod browse;
pub(crate) mod bulk;
pub(crate) mod causes;
pub(crate) mod confirm;
pub(crate) mod error_text;
pub(crate) mod import;
pub(crate) mod leases;
pub(crate) mod pull;
pub(crate) mod put;
pub(crate) mod refusal;
pub(crate) mod render;
pub(crate) mod scan;
pub(crate) mod search;
pub(crate) mod selections;
pub(crate) mod send;
pub(crate) mod settle;
pub(crate) mod skipped;
