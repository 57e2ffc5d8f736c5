//! How other servers are asked for the same: each dialect says beanstalkd's requests in its server's own words, and the
//! server's answers in beanstalkd's. So one driver, with one way of timing, loads them all.
//!
//! None of them knows a socket.

mod amqp;
mod batched;
mod beanstalk;
mod http;
mod nats;
mod redis;
mod reorder_buffer;
mod sqs;

use std::fmt::Debug;

use bytes::BytesMut;
use clap::ValueEnum;
use trellis_wire::beanstalk::{Reply, Request};

use self::amqp::Amqp;
use self::batched::Batched;
use self::beanstalk::Beanstalk;
use self::http::Http;
pub(crate) use self::http::send_body;
use self::nats::Nats;
use self::redis::Redis;
use self::sqs::Sqs;

/// The most messages that one SQS request can carry.
pub(crate) const SQS_BATCH_MAX: usize = 10;

/// What a server speaks.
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
    /// RESP: put is LPUSH, reserve BRPOPLPUSH to a list of the connection's own, delete LREM from that.
    Redis,
    /// NATS JetStream: a work-queue stream of three replicas, pulled one by one, each acknowledgement confirmed.
    Nats,
    /// AMQP 0-9-1: a quorum queue, publisher confirms, and acknowledgements, which the protocol does not confirm.
    Amqp,
    /// etcd's gRPC: put is a new key, reserve nothing, delete deletes the key.
    Etcd,
}

/// One connection's conversation.
pub(super) trait Codec: Debug + Send {
    /// Appends to `out` what asks for `request`.
    fn encode(&mut self, request: &Request, out: &mut BytesMut);

    /// Takes bytes that the server sent.
    fn feed(&mut self, bytes: &[u8]);

    /// The next answer; answers come in the order of the requests. What the protocol wants said in between is appended
    /// to `out`. An error ends the connection.
    fn decode(&mut self, out: &mut BytesMut) -> anyhow::Result<Option<Reply>>;
}

/// What a dialect may need to know of its connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct CodecOptions {
    /// Different for each connection of the run.
    pub(super) connection_id: usize,
    /// The first that uses its tube: it makes what the server wants to have made before.
    pub(super) creates_tube: bool,
    /// Operations that it has under way at once.
    pub(super) depth: usize,
    /// Messages per operation.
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

/// A conversation in `tongue`; `None` if that one is not spoken over a plain socket.
pub(super) fn new_codec(protocol: Protocol, options: CodecOptions) -> Option<Box<dyn Codec>> {
    Some(match protocol {
        Protocol::Beanstalk => Box::new(Beanstalk::new()),
        Protocol::Redis => Box::new(Redis::new(options)),
        Protocol::Http => Box::new(Http::new(options)),
        Protocol::Sqs => Box::new(Sqs::new(options)),
        Protocol::Nats if options.batch > 1 => {
            Box::new(Batched::new(Nats::new(options), options.batch))
        }
        Protocol::Nats => Box::new(Nats::new(options)),
        Protocol::Amqp => Box::new(Amqp::new(options)),
        Protocol::Etcd => return None,
    })
}
