//! The blocking HTTP client for the admin port and the API.

mod admin;
mod api;
mod credentials;
mod error;
mod failover;
mod nodes;
mod transport;

pub use admin::AdminResponse;
pub use api::Response;
pub(crate) use api::{invalid_response, queue_name};
pub use credentials::Credentials;
pub use error::ClientError;
pub use transport::{Client, addresses, with_api_port};
