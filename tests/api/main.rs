//! Process tests of managed queues: the HTTP API, workers, webhooks, Adf, the CLI and the dashboard.

mod adf;
mod apply;
mod cli;
mod dashboard;
mod examples;
mod groups;
mod leases;
mod managed;
mod mixed_groups;
mod retries;
mod routes;
mod webhooks;
mod work;
mod worker;
