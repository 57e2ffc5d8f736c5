//! Actions on queues.

pub(crate) mod attributes;
pub(crate) mod change;
pub(crate) mod create;
pub(crate) mod delete;
pub(crate) mod list;
pub(crate) mod lookup;
pub(crate) mod read;
pub(crate) mod redrive;
pub(crate) mod settings;
