//! The beanstalkd protocol, for both servers and clients.
//!
//! A server feeds a [`Decoder`] and encodes each [`Reply`]. A client encodes each [`Request`] and
//! feeds a [`client::ReplyDecoder`]. See protocol 1 to 3, 5 and 7.1.

pub mod client;
pub mod proxy;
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
