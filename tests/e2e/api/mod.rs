//! Managed queues: the HTTP API, WebSocket workers, webhooks, SQS and Adf.

mod access_control;
mod adf;
mod descriptors;
mod groups;
mod leases;
mod managed;
mod overload;
mod routes;
mod slow_streams;
mod sqs;
mod webhooks;
mod websocket;
