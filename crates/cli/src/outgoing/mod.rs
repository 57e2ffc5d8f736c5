//! Commands for webhooks and schedules.

mod args;
mod schedules;
mod state;
mod webhooks;

pub use args::{OutgoingCommand, SchedulesCommand, WebhooksCommand};
pub use schedules::schedules;
pub use state::outgoing;
pub(crate) use webhooks::describe_consumer;
pub use webhooks::webhooks;
