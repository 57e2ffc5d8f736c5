//! Commands that use the admin port.

pub mod groups;
pub mod scale;
pub mod status;
pub mod top;
pub mod upgrade;
