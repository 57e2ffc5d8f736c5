//! The codec for the beanstalkd protocol, which needs no translation.

use bytes::BytesMut;
use trellis_wire::beanstalk::client::{ReplyDecoder, encode_request};
use trellis_wire::beanstalk::{Reply, Request};

use super::Codec;

#[derive(Debug)]
pub(super) struct Beanstalk {
    decoder: ReplyDecoder,
}

impl Beanstalk {
    pub(super) fn new() -> Self {
        Self {
            decoder: ReplyDecoder::new(),
        }
    }
}

impl Codec for Beanstalk {
    fn encode(&mut self, request: &Request, out: &mut BytesMut) {
        encode_request(request, out);
    }

    fn feed(&mut self, bytes: &[u8]) {
        self.decoder.feed(bytes);
    }

    fn decode(&mut self, _: &mut BytesMut) -> anyhow::Result<Option<Reply>> {
        Ok(self.decoder.step().transpose()?)
    }
}
