//! Delivers the messages of a queue to a URL.
//!
//! The `dispatcher` runs one `queue_worker` for each queue that has a webhook consumer. The worker
//! pulls messages as its circuit `breaker` allows, and `delivery` sends them to destinations that
//! the `url_policy` permits, over pooled `connections`.

mod breaker;
mod capacity;
mod config;
mod connections;
mod delivery;
mod descriptors;
mod dispatcher;
mod headers;
mod id_prefix;
mod pacer;
mod queue_worker;
mod redact;
mod secret;
mod shared;
mod stall;
mod throttle;
mod url_policy;

pub(crate) use capacity::Capacity;
pub use delivery::Transport;
pub(crate) use delivery::{DeliveryOutcome, WebhookClient};
pub(crate) use dispatcher::Dispatcher;
pub use headers::{Headers, is_webhook_delivery, url_origin};
pub use secret::Secret;
pub(crate) use url_policy::{Lookup, PolicyResolver, ResolveError, system_lookup};
pub use url_policy::{UrlPolicy, UrlPolicyError};
