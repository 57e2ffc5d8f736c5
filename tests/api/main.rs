//! Process tests of managed queues: the HTTP API, workers, webhooks, Adf, the CLI and the dashboard.

mod access_control;
mod adf;
mod apply;
mod cli;
mod dashboard;
mod dashboard_proxy;
mod examples;
mod groups;
mod leases;
mod managed;
mod mixed_groups;
mod overload;
mod retries;
mod routes;
mod slow_streams;
mod sqs;
mod webhooks;
mod websocket;
mod worker;
