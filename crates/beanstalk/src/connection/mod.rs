//! One client connection: the task that reads its requests, and the outbox and buffer that write
//! its replies.

mod admission;
mod credentials;
mod fetch;
mod outbox;
mod proxied;
mod reader;
mod spare;
mod write_buffer;

pub(crate) use proxied::read_resuming_hello;
pub(crate) use reader::Connection;
pub(crate) use spare::serve;
