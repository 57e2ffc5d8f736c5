//! Layer 9: the HTTP frontends.
//!
//! - `api` serves managed queues, SQS and the dashboard.
//! - `adf` serves the protocol of Adf.QueueServer, another queue server.
//! - `admin` serves probes, metrics and cluster operations.
//! - `proxy_admin` serves the probes and metrics of `trellis proxy`.
//!
//! Frontends only translate requests; the rules are in `trellis_service`.

mod adf;
mod admin;
mod api;
mod browser;
mod connection_table;
mod dashboard;
mod listener;
mod proxy_admin;
mod stream;
mod websocket;

pub use adf::AdfSettings;
pub use admin::{
    metrics::Metrics,
    port::AdminPort,
    state::{AdminActions, AdminState},
};
pub use api::{port::ApiPort, settings::ApiSettings, streams::serve_api_streams};
pub use proxy_admin::ProxyAdminPort;
pub use trellis_node::{BackupChunks, BackupRequest, Backups};
