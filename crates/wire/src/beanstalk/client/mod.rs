//! The client's side: what `trellis import`, benchmarks and tests speak.

mod encode;
mod reply_decoder;
mod yaml;

pub use encode::encode_request;
pub use reply_decoder::{ReplyDecoder, ReplyError};
pub use yaml::{parse_stats, parse_tube_list};
