//! Layer 8: the JSON and Query protocols of Amazon SQS, on top of the service layer. It has no
//! sockets: `trellis_http` passes it the requests of the API port. See docs/guides/sqs.md and
//! ADR 0020.

mod action;
mod context;
mod dispatch;
mod endpoint;
mod error;
mod frontend;
mod identity;
mod json;
mod messages;
mod metrics;
mod moves;
mod peer;
mod query;
mod queues;
mod response;
mod signature;

pub use action::{Action, is_request};
pub use endpoint::SqsSettings;
pub use frontend::{AdmittedRequest, Call, Frontend};
pub use metrics::request_counts;
pub use moves::runner::run_move_tasks;
pub use peer::PeerService;
