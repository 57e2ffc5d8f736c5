//! Tests of the frontend, with real sockets and a fake node.

mod fixture;
mod limits;
mod listeners;
mod protocol;
