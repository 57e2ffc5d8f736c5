//! Codecs, which let one driver load servers with different protocols and time them in the same
//! way.
//!
//! The driver deals only in beanstalkd requests and replies. A [`Codec`] translates each request
//! into its server's protocol, and the server's responses back into beanstalkd replies. Codecs do
//! no I/O.

mod amqp;
mod batched;
mod beanstalk;
mod factory;
mod http;
mod nats;
mod redis;
mod reorder_buffer;
mod sqs;

use std::fmt::Debug;

use bytes::BytesMut;
use clap::ValueEnum;
use trellis_wire::beanstalk::{Reply, Request};

pub(super) use self::factory::new_codec;
pub(crate) use self::http::send_body;

/// The most messages that one SQS request can carry.
pub(crate) const SQS_BATCH_MAX: usize = 10;

/// The protocol that a server speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Protocol {
    /// beanstalkd's protocol.
    #[default]
    Beanstalk,
    /// Trellis's HTTP API: put is a send, reserve a pull, and delete a settlement.
    Http,
    /// The JSON protocol of Amazon SQS, without signatures: put is a send, and reserve a receive.
    Sqs,
    /// Redis: put is LPUSH, reserve is BRPOPLPUSH to the connection's own list, and delete is LREM
    /// from that list.
    Redis,
    /// NATS JetStream: a work-queue stream with three replicas, a pull consumer, and confirmed
    /// acknowledgements.
    Nats,
    /// AMQP 0-9-1: a quorum queue, publisher confirms, and acknowledgements, which the protocol
    /// does not confirm.
    Amqp,
    /// etcd's gRPC API: put writes a new key, and delete removes it. There is no reserve.
    Etcd,
}

/// The protocol state of one connection.
pub(super) trait Codec: Debug + Send {
    /// Appends the server's equivalent of `request` to `out`.
    fn encode(&mut self, request: &Request, out: &mut BytesMut);

    /// Buffers bytes that were received from the server.
    fn feed(&mut self, bytes: &[u8]);

    /// Returns the next reply, in request order, or `None` if it has not arrived completely.
    ///
    /// The codec may append further output to `out`, such as the next step of a handshake. An error
    /// ends the connection.
    fn decode(&mut self, out: &mut BytesMut) -> anyhow::Result<Option<Reply>>;
}

/// The settings of one connection's codec.
#[derive(Clone, Copy, Debug)]
pub(super) struct CodecOptions {
    /// Unique among the connections of a run.
    pub(super) connection_id: usize,
    /// Whether this connection must create the server-side objects for its tube. Only NATS uses
    /// this, for the stream and its consumer.
    pub(super) creates_tube: bool,
    /// The most operations that the connection has in flight.
    pub(super) depth: usize,
    /// The number of messages in one operation.
    pub(super) batch: usize,
}

impl Default for CodecOptions {
    fn default() -> Self {
        Self {
            connection_id: 0,
            creates_tube: false,
            depth: 1,
            batch: 1,
        }
    }
}
