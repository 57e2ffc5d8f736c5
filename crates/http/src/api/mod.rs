//! The port of the HTTP API. It runs on the main runtime and passes each request to the service.

pub(crate) mod admission;
pub(crate) mod port;
mod read_budget;
pub(crate) mod router;
pub(crate) mod settings;
mod sqs;
pub(crate) mod stop;
pub(crate) mod streams;
mod worker;
