//! Tests of the frontend, with real sockets and a fake node.

mod body_pool;
mod fixture;
mod limits;
mod listeners;
mod protocol;
