//! The codec for RabbitMQ, which speaks AMQP 0-9-1.
//!
//! | Request | Equivalent |
//! | --- | --- |
//! | `use`, or a worker's first `watch` | The handshake: open the connection and a channel, enable confirms, and declare a quorum queue |
//! | `ignore` | Start a consumer whose prefetch count is the connection's depth |
//! | `put` | Publish a persistent message and wait for its confirm |
//! | `reserve` | Wait for a delivery to the consumer |
//! | `delete` | Acknowledge the delivery |
//!
//! AMQP does not confirm acknowledgements, so a delete gets its reply without waiting for the
//! broker.

use std::collections::{BTreeSet, VecDeque};

use anyhow::{Context, bail, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use trellis_types::{JobId, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::reorder_buffer::ReorderBuffer;
use super::{Codec, CodecOptions};

/// An AMQP connection with one channel.
#[derive(Debug)]
pub(super) struct Amqp {
    options: CodecOptions,
    tube: Option<TubeName>,
    input: BytesMut,
    replies: ReorderBuffer<RequestKind>,
    /// The broker has confirmed all messages that this connection published, up to this delivery
    /// tag.
    confirmed_up_to: u64,
    /// The delivery tags above `confirmed_up_to` that were confirmed individually.
    confirmed_out_of_order: BTreeSet<u64>,
    /// Messages that were delivered before a reserve requested them.
    prefetched: VecDeque<(JobId, Bytes)>,
    /// The delivery whose header or body frames are still arriving.
    partial: Option<PartialDelivery>,
}

#[derive(Debug)]
struct PartialDelivery {
    tag: u64,
    length: Option<usize>,
    body: BytesMut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    /// Opens the connection and the channel, and declares the queue.
    Handshake,
    Put,
    Reserve,
    /// Sets the prefetch count and starts the consumer.
    Consume,
    /// The reply is known without a response from the broker.
    Immediate,
}

/// Combines a class ID and a method ID, as they appear at the start of a method frame's payload.
const fn method(class: u16, method: u16) -> u32 {
    ((class as u32) << 16) | method as u32
}

const CONNECTION_START: u32 = method(10, 10);
const CONNECTION_START_OK: u32 = method(10, 11);
const CONNECTION_TUNE: u32 = method(10, 30);
const CONNECTION_TUNE_OK: u32 = method(10, 31);
const CONNECTION_OPEN: u32 = method(10, 40);
const CONNECTION_OPEN_OK: u32 = method(10, 41);
const CONNECTION_CLOSE: u32 = method(10, 50);
const CHANNEL_OPEN: u32 = method(20, 10);
const CHANNEL_OPEN_OK: u32 = method(20, 11);
const CHANNEL_CLOSE: u32 = method(20, 40);
const QUEUE_DECLARE: u32 = method(50, 10);
const QUEUE_DECLARE_OK: u32 = method(50, 11);
const BASIC_QOS: u32 = method(60, 10);
const BASIC_QOS_OK: u32 = method(60, 11);
const BASIC_CONSUME: u32 = method(60, 20);
const BASIC_CONSUME_OK: u32 = method(60, 21);
const BASIC_PUBLISH: u32 = method(60, 40);
const BASIC_DELIVER: u32 = method(60, 60);
const BASIC_ACK: u32 = method(60, 80);
const BASIC_REJECT: u32 = method(60, 90);
const CONFIRM_SELECT: u32 = method(85, 10);
const CONFIRM_SELECT_OK: u32 = method(85, 11);

const METHOD_FRAME: u8 = 1;
const HEADER_FRAME: u8 = 2;
const BODY_FRAME: u8 = 3;
const HEARTBEAT_FRAME: u8 = 8;
const FRAME_END: u8 = 0xce;
/// The bytes of a frame around its payload: type, channel, length and the end marker.
const FRAME_OVERHEAD_BYTES: usize = 8;
/// RabbitMQ's default maximum frame size.
const FRAME_BYTES_MAX: usize = 131_072;
const CHANNEL: u16 = 1;

impl Amqp {
    pub(super) fn new(options: CodecOptions) -> Self {
        Self {
            options,
            tube: None,
            input: BytesMut::new(),
            replies: ReorderBuffer::new(),
            confirmed_up_to: 0,
            confirmed_out_of_order: BTreeSet::new(),
            prefetched: VecDeque::new(),
            partial: None,
        }
    }

    fn queue(&self) -> &str {
        self.tube.as_ref().map_or("default", TubeName::as_str)
    }

    fn on_method(&mut self, mut payload: &[u8], out: &mut BytesMut) -> anyhow::Result<()> {
        ensure!(payload.len() >= 4, "a method frame has no ID");
        match payload.get_u32() {
            CONNECTION_START => write_method(0, CONNECTION_START_OK, out, |out| {
                out.put_u32(0); // An empty table of client properties.
                put_short_string("PLAIN", out);
                put_long_string(b"\0guest\0guest", out);
                put_short_string("en_US", out);
            }),
            CONNECTION_TUNE => {
                write_method(0, CONNECTION_TUNE_OK, out, |out| {
                    out.put_u16(8);
                    out.put_u32(FRAME_BYTES_MAX as u32);
                    out.put_u16(0); // Disable heartbeats, because a run is short.
                });
                write_method(0, CONNECTION_OPEN, out, |out| {
                    put_short_string("/", out);
                    put_short_string("", out);
                    out.put_u8(0);
                });
            }
            CONNECTION_OPEN_OK => {
                write_method(CHANNEL, CHANNEL_OPEN, out, |out| put_short_string("", out))
            }
            CHANNEL_OPEN_OK => write_method(CHANNEL, CONFIRM_SELECT, out, |out| out.put_u8(0)),
            CONFIRM_SELECT_OK => {
                let queue = self.queue().to_owned();
                write_method(CHANNEL, QUEUE_DECLARE, out, |out| {
                    out.put_u16(0);
                    put_short_string(&queue, out);
                    out.put_u8(0b0000_0010); // Set the `durable` flag.
                    let mut arguments = BytesMut::new();
                    put_short_string("x-queue-type", &mut arguments);
                    arguments.put_u8(b'S');
                    put_long_string(b"quorum", &mut arguments);
                    put_long_string(&arguments, out);
                });
            }
            QUEUE_DECLARE_OK => {
                self.replies
                    .complete(|kind| kind == RequestKind::Handshake, Reply::Watching(1));
            }
            BASIC_QOS_OK => {
                let queue = self.queue().to_owned();
                write_method(CHANNEL, BASIC_CONSUME, out, |out| {
                    out.put_u16(0);
                    put_short_string(&queue, out);
                    put_short_string("", out);
                    out.put_u8(0);
                    out.put_u32(0);
                });
            }
            BASIC_CONSUME_OK => {
                self.replies
                    .complete(|kind| kind == RequestKind::Consume, Reply::Watching(1));
            }
            BASIC_ACK => {
                ensure!(payload.len() >= 9, "truncated confirmation");
                let (tag, multiple) = (payload.get_u64(), payload.get_u8() & 1 == 1);
                self.on_confirm(tag, multiple);
            }
            BASIC_DELIVER => {
                skip_short_string(&mut payload)?;
                ensure!(payload.len() >= 8, "truncated delivery");
                self.partial = Some(PartialDelivery {
                    tag: payload.get_u64(),
                    length: None,
                    body: BytesMut::new(),
                });
            }
            CONNECTION_CLOSE | CHANNEL_CLOSE => {
                ensure!(payload.len() >= 2, "truncated close method");
                let code = payload.get_u16();
                let text =
                    String::from_utf8_lossy(payload.get(1..).unwrap_or_default()).into_owned();
                bail!("RabbitMQ error: {code} {text}");
            }
            other => bail!("unexpected AMQP method {}.{}", other >> 16, other & 0xffff),
        }
        Ok(())
    }

    /// Handles a publisher confirm, which covers one tag or, with `multiple`, all tags up to it.
    /// Confirms may arrive in any order, but puts get their replies in publishing order.
    fn on_confirm(&mut self, tag: u64, multiple: bool) {
        if multiple {
            while self.confirmed_up_to < tag {
                self.confirm_next();
            }
        } else {
            self.confirmed_out_of_order.insert(tag);
        }
        while self
            .confirmed_out_of_order
            .remove(&(self.confirmed_up_to + 1))
        {
            self.confirm_next();
        }
        // Drop the tags that were confirmed individually and are now also covered by a cumulative
        // confirm.
        while self
            .confirmed_out_of_order
            .first()
            .is_some_and(|tag| *tag <= self.confirmed_up_to)
        {
            self.confirmed_out_of_order.pop_first();
        }
    }

    fn confirm_next(&mut self) {
        self.confirmed_up_to += 1;
        let reply = Reply::Inserted(JobId(self.confirmed_up_to));
        self.replies
            .complete(|kind| kind == RequestKind::Put, reply);
    }

    fn on_message(&mut self, tag: u64, body: Bytes, out: &mut BytesMut) {
        let job = JobId(tag);
        if self.replies.is_empty() {
            // This client has no request pending, so it will not reserve the prefetched message.
            // Requeue it for the clients that are still waiting.
            write_method(CHANNEL, BASIC_REJECT, out, |out| {
                out.put_u64(tag);
                out.put_u8(1); // Set the `requeue` flag.
            });
            return;
        }
        let reply = Reply::Reserved {
            job,
            body: body.clone(),
        };
        if !self
            .replies
            .complete(|kind| kind == RequestKind::Reserve, reply)
        {
            self.prefetched.push_back((job, body));
        }
    }

    /// Consumes and handles one frame. Returns false if no complete frame is buffered.
    fn read_frame(&mut self, out: &mut BytesMut) -> anyhow::Result<bool> {
        let Some(header) = self.input.first_chunk::<7>() else {
            return Ok(false);
        };
        let kind = header[0];
        let length = u32::from_be_bytes([header[3], header[4], header[5], header[6]]) as usize;
        ensure!(length <= FRAME_BYTES_MAX, "RabbitMQ sent an invalid frame");
        if self.input.len() < length + FRAME_OVERHEAD_BYTES {
            return Ok(false);
        }
        self.input.advance(7);
        let payload = self.input.split_to(length).freeze();
        ensure!(
            self.input.get_u8() == FRAME_END,
            "a frame has no end marker"
        );
        match kind {
            METHOD_FRAME => self.on_method(&payload, out)?,
            HEADER_FRAME => {
                let mut size_field = payload.get(4..12).context("truncated header")?;
                let length = usize::try_from(size_field.get_u64())?;
                if let Some(partial) = &mut self.partial {
                    partial.length = Some(length);
                }
            }
            BODY_FRAME => {
                if let Some(partial) = &mut self.partial {
                    partial.body.extend_from_slice(&payload);
                }
            }
            HEARTBEAT_FRAME => {}
            other => bail!("unexpected frame type {other}"),
        }
        if let Some(delivery) = self.partial.take_if(|pending| {
            pending
                .length
                .is_some_and(|length| pending.body.len() >= length)
        }) {
            self.on_message(delivery.tag, delivery.body.freeze(), out);
        }
        Ok(true)
    }
}

impl Codec for Amqp {
    fn encode(&mut self, request: &Request, out: &mut BytesMut) {
        match request {
            Request::Use(tube) => {
                self.tube = Some(tube.clone());
                out.extend_from_slice(b"AMQP\0\0\x09\x01");
                self.replies.push_pending(RequestKind::Handshake);
            }
            // A worker's connection sends no `use`, so its `watch` performs the handshake.
            Request::Watch(tube) if self.tube.is_none() => {
                self.encode(&Request::Use(tube.clone()), out);
            }
            Request::Watch(_) => {
                self.replies
                    .push_completed(RequestKind::Immediate, Reply::Watching(2));
            }
            Request::Ignore(_) => {
                let prefetch = u16::try_from(self.options.depth).unwrap_or(u16::MAX);
                write_method(CHANNEL, BASIC_QOS, out, |out| {
                    out.put_u32(0);
                    out.put_u16(prefetch);
                    out.put_u8(0);
                });
                self.replies.push_pending(RequestKind::Consume);
            }
            Request::Put { body, .. } => {
                let queue = self.queue().to_owned();
                write_method(CHANNEL, BASIC_PUBLISH, out, |out| {
                    out.put_u16(0);
                    put_short_string("", out);
                    put_short_string(&queue, out);
                    out.put_u8(0);
                });
                write_frame(HEADER_FRAME, CHANNEL, out, |out| {
                    out.put_u16(60);
                    out.put_u16(0);
                    out.put_u64(body.len() as u64);
                    out.put_u16(0x1000); // Only the delivery mode property follows.
                    out.put_u8(2); // Delivery mode 2 is persistent.
                });
                for part in body.chunks(FRAME_BYTES_MAX - FRAME_OVERHEAD_BYTES) {
                    write_frame(BODY_FRAME, CHANNEL, out, |out| out.extend_from_slice(part));
                }
                self.replies.push_pending(RequestKind::Put);
            }
            Request::Reserve | Request::ReserveWithTimeout(_) => {
                match self.prefetched.pop_front() {
                    Some((job, body)) => self
                        .replies
                        .push_completed(RequestKind::Reserve, Reply::Reserved { job, body }),
                    None => self.replies.push_pending(RequestKind::Reserve),
                }
            }
            Request::Delete(job) => {
                write_method(CHANNEL, BASIC_ACK, out, |out| {
                    out.put_u64(job.0);
                    out.put_u8(0);
                });
                self.replies
                    .push_completed(RequestKind::Immediate, Reply::Deleted);
            }
            _ => self
                .replies
                .push_completed(RequestKind::Immediate, Reply::UnknownCommand),
        }
    }

    fn feed(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    fn decode(&mut self, out: &mut BytesMut) -> anyhow::Result<Option<Reply>> {
        loop {
            if let Some(reply) = self.replies.pop() {
                return Ok(Some(reply));
            }
            if !self.read_frame(out)? {
                return Ok(None);
            }
        }
    }
}

fn write_frame(kind: u8, channel: u16, out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    out.put_u8(kind);
    out.put_u16(channel);
    let length_offset = out.len();
    out.put_u32(0);
    write(out);
    let length = (out.len() - length_offset - 4) as u32;
    out[length_offset..length_offset + 4].copy_from_slice(&length.to_be_bytes());
    out.put_u8(FRAME_END);
}

fn write_method(channel: u16, method: u32, out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    write_frame(METHOD_FRAME, channel, out, |out| {
        out.put_u32(method);
        write(out);
    });
}

/// Writes an AMQP short string. `text` must have at most 255 bytes, which is true of any tube name.
fn put_short_string(text: &str, out: &mut BytesMut) {
    out.put_u8(text.len() as u8);
    out.extend_from_slice(text.as_bytes());
}

fn put_long_string(bytes: &[u8], out: &mut BytesMut) {
    out.put_u32(bytes.len() as u32);
    out.extend_from_slice(bytes);
}

fn skip_short_string(input: &mut &[u8]) -> anyhow::Result<()> {
    let length = usize::from(*input.first().context("truncated string")?);
    *input = input.get(1 + length..).context("truncated string")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use trellis_types::{Priority, Seconds};

    use super::*;

    fn amqp() -> Amqp {
        Amqp::new(CodecOptions {
            connection_id: 0,
            creates_tube: true,
            depth: 2,
            batch: 1,
        })
    }

    fn put() -> Request {
        Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(1),
            body: Bytes::from_static(b"hi"),
        }
    }

    fn confirm(tag: u64, multiple: bool) -> BytesMut {
        let mut bytes = BytesMut::new();
        write_method(CHANNEL, BASIC_ACK, &mut bytes, |out| {
            out.put_u64(tag);
            out.put_u8(u8::from(multiple));
        });
        bytes
    }

    #[test]
    fn confirms_may_be_single_out_of_order_or_cumulative() {
        let (mut amqp, mut out) = (amqp(), BytesMut::new());
        for _ in 0..5 {
            amqp.encode(&put(), &mut out);
        }
        let mut count_replies = |bytes: BytesMut| {
            amqp.feed(&bytes);
            std::iter::from_fn(|| amqp.decode(&mut out).expect("valid frames")).count()
        };
        assert_eq!(
            count_replies(confirm(2, false)),
            0,
            "the first put is not confirmed yet"
        );
        assert_eq!(count_replies(confirm(1, false)), 2);
        assert_eq!(count_replies(confirm(4, true)), 2);
        assert_eq!(count_replies(confirm(5, false)), 1);
    }

    fn deliver(tag: u64) -> BytesMut {
        let mut bytes = BytesMut::new();
        write_method(CHANNEL, BASIC_DELIVER, &mut bytes, |out| {
            put_short_string("tag", out);
            out.put_u64(tag);
            out.put_u8(0);
            put_short_string("", out);
            put_short_string("q", out);
        });
        write_frame(HEADER_FRAME, CHANNEL, &mut bytes, |out| {
            out.put_u16(60);
            out.put_u16(0);
            out.put_u64(2);
            out.put_u16(0);
        });
        write_frame(BODY_FRAME, CHANNEL, &mut bytes, |out| {
            out.extend_from_slice(b"hi")
        });
        bytes
    }

    #[test]
    fn an_idle_consumer_requeues_a_prefetched_message() {
        let (mut amqp, mut out) = (amqp(), BytesMut::new());
        amqp.feed(&deliver(1));
        assert_eq!(amqp.decode(&mut out).expect("valid frames"), None);
        assert_eq!(out[7..11], BASIC_REJECT.to_be_bytes());
    }

    #[test]
    fn an_early_delivery_is_kept_for_the_next_reserve() {
        let (mut amqp, mut out) = (amqp(), BytesMut::new());
        amqp.encode(&put(), &mut out);
        out.clear();
        amqp.feed(&deliver(9));
        assert_eq!(amqp.decode(&mut out).expect("valid frames"), None);
        assert!(out.is_empty(), "the message is not requeued");
        amqp.feed(&confirm(1, false));
        assert_eq!(
            amqp.decode(&mut out).expect("valid frames"),
            Some(Reply::Inserted(JobId(1)))
        );
        amqp.encode(&Request::Reserve, &mut out);
        let reserved = Reply::Reserved {
            job: JobId(9),
            body: Bytes::from_static(b"hi"),
        };
        assert_eq!(amqp.decode(&mut out).expect("valid frames"), Some(reserved));
    }
}
