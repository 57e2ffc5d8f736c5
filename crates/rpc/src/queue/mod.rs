//! Between [`trellis_queue`] and protobuf: batches, the leader's commands, rows.

pub mod archive;
mod batch;
mod item;
mod leader;
mod managed;
mod routing;
mod row;
mod worker;

pub use batch::{BadFrame, BatchBuilder, Checked, check_batch, decode_batch, encode_batch};
pub use item::encode_item;
pub use leader::{decode_leader, encode_leader};
pub use routing::routing_table;
pub use row::{BadRow, append_row, decode_row, encode_row};
