//! Commands for webhooks and schedules.

mod args;
mod kept_settings;
mod schedules;
mod state;
mod webhooks;

pub use args::{OutgoingCommand, SchedulesCommand, WebhooksCommand};
pub(crate) use kept_settings::{exact_body, kept_zone};
pub(crate) use schedules::find as find_schedule;
pub use schedules::schedules;
pub use state::outgoing;
pub use webhooks::webhooks;
