//! The client side of the beanstalkd protocol. It is used by `trellis proxy`, `trellis import`,
//! forwarding between groups, benchmarks and tests.

mod encode;
mod reply_decoder;
mod yaml;

pub use encode::encode_request;
pub use reply_decoder::{NodeMessage, ReplyDecoder, ReplyError};
pub use yaml::{parse_stats, parse_tube_list};
