//! Third-party software against real nodes: client libraries, SDKs, a browser, nginx and the
//! documented examples.

mod applications;
mod clients;
mod dashboard;
mod dashboard_proxy;
mod examples;
mod retries;
mod sqs;
