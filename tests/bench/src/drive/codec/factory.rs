//! Chooses the codec for a protocol.

use super::amqp::Amqp;
use super::batched::Batched;
use super::beanstalk::Beanstalk;
use super::http::Http;
use super::nats::Nats;
use super::redis::Redis;
use super::sqs::Sqs;
use super::{Codec, CodecOptions, Protocol};

/// Creates a codec for `protocol`. Returns `None` for etcd, which has its own driver.
pub(in crate::drive) fn new_codec(
    protocol: Protocol,
    options: CodecOptions,
) -> Option<Box<dyn Codec>> {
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
