//! Layer 2: the requests, responses, errors and routes of the HTTP API, shared by the server and
//! the CLI.
//!
//! This crate does no I/O. Its encodings are also the protocol between groups, which may run
//! different releases: requests omit absent fields, and responses tolerate unknown ones.

pub mod admin;
pub mod assessment;
pub mod attributes;
pub mod bulk;
pub mod causes;
pub mod cluster;
pub mod consumer;
pub mod conversion;
pub mod copy;
pub mod delivery;
pub mod embedding;
mod error;
pub mod exit;
pub mod failed_jobs;
pub mod fields;
pub mod from_body;
pub mod history;
pub mod import;
pub mod job;
mod lenient;
pub mod messages;
pub mod names;
mod openapi;
mod operation;
mod patch;
pub mod permissions;
pub mod phrases;
pub mod queues;
mod raw;
pub mod resend;
pub mod routes;
pub mod schedules;
pub mod search;
pub mod send;
mod series;
pub mod settings;
pub mod sqs;
pub mod stats;
pub mod status;
mod text;
pub mod tokens;
pub mod trace;
pub mod worker;
pub mod workers;

pub use error::{Code, Problem};
pub use operation::{
    Operation, PathParams, Placement, Precondition, QueryParams, Request, Route, Scope, Workload,
};
pub use raw::{IDEMPOTENCY_KEY, Params, RawRequest, RawResponse, json_response, parse_response};
