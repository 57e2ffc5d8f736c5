//! Operations on queues.

mod change;
pub(crate) mod consumer;
pub(crate) mod convert;
pub(crate) mod delete;
pub(crate) mod list;
pub(crate) mod page;
pub(crate) mod preview;
pub(crate) mod refused_reports;
pub(crate) mod render;
pub(crate) mod scope;
pub(crate) mod settings;
pub(crate) mod share;
pub(crate) mod status;
pub(crate) mod totals;
