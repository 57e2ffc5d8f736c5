//! Operations on schedules.

pub(crate) mod change;
mod own_queue;
pub(crate) mod read;
pub(crate) mod render;
mod version;
