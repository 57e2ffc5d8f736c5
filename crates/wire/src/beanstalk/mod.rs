//! The beanstalk protocol, both directions.
//!
//! A server feeds a [`Decoder`] and encodes [`Reply`]s; a client encodes [`Request`]s and feeds a
//! [`client::ReplyDecoder`]. Source: protocol 1 to 3, 5 and 7.1.

pub mod client;
pub mod yaml;

mod decimal;
mod decoder;
mod error;
mod foreign;
mod lexer;
mod parser;
mod reply;
mod request;
mod stats_counter;

pub use decoder::{DecodeStep, Decoder, SHARED_BODY_BYTES_MIN};
pub use error::ProtocolError;
pub use foreign::ForeignProtocol;
pub use reply::Reply;
pub use request::Request;
pub use stats_counter::StatsCounter;
