//! Adds batching to a codec whose protocol has one reply per message.

use bytes::BytesMut;
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

use super::Codec;

/// Pipelines a put or delete for each message of a batch, and returns one reply when all have
/// completed.
///
/// The inner codec must turn one reserve into a whole batch of replies. Only one request may be in
/// flight.
#[derive(Debug)]
pub(super) struct Batched<D> {
    inner: D,
    size: usize,
    /// The number of inner replies that the current request still needs.
    replies_missing: usize,
    /// The jobs that the next delete removes.
    reserved: Vec<JobId>,
}

impl<D> Batched<D> {
    pub(super) fn new(inner: D, size: usize) -> Self {
        Self {
            inner,
            size,
            replies_missing: 0,
            reserved: Vec::new(),
        }
    }
}

impl<D: Codec> Codec for Batched<D> {
    fn encode(&mut self, request: &Request, out: &mut BytesMut) {
        self.replies_missing = self.size;
        match request {
            Request::Put { .. } => (0..self.size).for_each(|_| self.inner.encode(request, out)),
            Request::Delete(_) => {
                for job in self.reserved.drain(..) {
                    self.inner.encode(&Request::Delete(job), out);
                }
            }
            Request::Reserve | Request::ReserveWithTimeout(_) => self.inner.encode(request, out),
            _ => {
                self.replies_missing = 1;
                self.inner.encode(request, out);
            }
        }
    }

    fn feed(&mut self, bytes: &[u8]) {
        self.inner.feed(bytes);
    }

    fn decode(&mut self, out: &mut BytesMut) -> anyhow::Result<Option<Reply>> {
        while let Some(reply) = self.inner.decode(out)? {
            if let Reply::Reserved { job, .. } = &reply {
                self.reserved.push(*job);
            }
            self.replies_missing = self.replies_missing.saturating_sub(1);
            if self.replies_missing == 0 {
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }
}
