//! Tests of the service on in-process nodes with in-memory storage and no HTTP port.

mod bulk;
#[path = "../../../node/tests/membership/cluster.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the node's tests")]
mod cluster;
mod errors;
mod fixture;
mod idempotency;
mod leases;
mod pipeline;
mod sqs_settings;
mod webhooks;
