//! Commands for webhooks and schedules.

mod args;
mod schedules;
mod state;
mod webhooks;

pub use args::{OutgoingCommand, SchedulesCommand, WebhooksCommand};
pub use schedules::schedules;
pub use state::outgoing;
pub use webhooks::webhooks;
