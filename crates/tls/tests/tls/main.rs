//! Integration tests of TLS for clients and between nodes.

mod clients;
mod peers;
mod unusable;
