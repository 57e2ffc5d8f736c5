//! Converts the types of [`trellis_queue`] to and from protobuf: batches, leader commands, state
//! rows and message history.

mod batch;
mod error;
pub mod history;
mod item;
mod leader;
mod managed;
#[cfg(test)]
mod release_logs;
mod resumable;
mod routing;
mod row;
mod tube_name;
mod worker;

pub use batch::{BatchBuilder, BatchHeader, FrameError, check_batch, decode_batch, encode_batch};
pub use error::RowError;
pub use item::encode_item;
pub use leader::{decode_leader_command, encode_leader_command};
pub use routing::decode_routing_table;
pub use row::{append_row, decode_row, encode_row};
