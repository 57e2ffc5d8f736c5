//! Tests of the service on in-process nodes with in-memory storage and no HTTP port.

mod bulk;
mod conversion;
mod copies;
mod errors;
mod failed_jobs;
mod fixture;
mod idempotency;
mod isolation;
mod json;
mod keys;
mod leases;
mod lists;
mod names;
mod overload;
mod pipeline;
mod privacy;
mod provisional;
mod reports;
mod resend;
mod schedules;
mod settings;
mod shares;
mod sqs_settings;
mod statuses;
mod versions;
mod webhooks;
