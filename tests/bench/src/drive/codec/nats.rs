//! The codec for NATS JetStream, over the NATS text protocol.
//!
//! A tube is a work-queue stream with three replicas and one durable pull consumer. A put publishes
//! a message and waits for JetStream's acknowledgement. A reserve pulls one message, or one batch.
//! A delete acknowledges a message and waits for the server to confirm that.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use bytes::{Buf, Bytes, BytesMut};
use trellis_types::{JobId, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::reorder_buffer::ReorderBuffer;
use super::{Codec, CodecOptions};

#[derive(Debug)]
pub(super) struct Nats {
    options: CodecOptions,
    tube: Option<TubeName>,
    connect_sent: bool,
    input: BytesMut,
    replies: ReorderBuffer<ReplyKey>,
    /// The number of the latest create, put or acknowledgement. The reply subject of such a request
    /// ends in its number.
    last_request: u64,
    last_job: u64,
    /// The subject on which each reserved job must be acknowledged.
    ack_subjects: BTreeMap<JobId, Bytes>,
}

/// Identifies the request that a server message replies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplyKey {
    Ping,
    /// A request whose reply arrives on an inbox subject with this number.
    Numbered(u64, RequestKind),
    /// A pulled message arrives with the subject on which it was published, so pulls cannot be told
    /// apart and complete in order.
    Pull,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    /// Creates the stream or the consumer.
    Create,
    Put,
    Ack,
}

/// The expiry of a pull, and the consumer's `ack_wait`. It is much longer than the driver's default
/// timeout.
const PULL_EXPIRES_NS: u64 = 600_000_000_000;

impl Nats {
    pub(super) fn new(options: CodecOptions) -> Self {
        Self {
            options,
            tube: None,
            connect_sent: false,
            input: BytesMut::new(),
            replies: ReorderBuffer::new(),
            last_request: 0,
            last_job: 0,
            ack_subjects: BTreeMap::new(),
        }
    }

    fn stream(&self) -> &str {
        self.tube.as_ref().map_or("default", TubeName::as_str)
    }

    fn publish(&mut self, subject: &[u8], kind: RequestKind, payload: &[u8], out: &mut BytesMut) {
        self.last_request += 1;
        out.extend_from_slice(b"PUB ");
        out.extend_from_slice(subject);
        let rest = format!(
            " {}{} {}\r\n",
            self.inbox(),
            self.last_request,
            payload.len()
        );
        out.extend_from_slice(rest.as_bytes());
        out.extend_from_slice(payload);
        out.extend_from_slice(b"\r\n");
        self.replies
            .push_pending(ReplyKey::Numbered(self.last_request, kind));
    }

    fn inbox(&self) -> String {
        format!("_INBOX.bench{}.", self.options.connection_id)
    }

    /// Parses the next protocol operation without consuming it, or returns `None` if it is
    /// incomplete.
    ///
    /// Returns the length of its first line without CRLF, the length of its payload with CRLF, and
    /// the fields of the line.
    fn peek_operation(&self) -> anyhow::Result<Option<(usize, usize, Vec<String>)>> {
        let Some(line_length) = self.input.windows(2).position(|pair| pair == b"\r\n") else {
            return Ok(None);
        };
        let line =
            std::str::from_utf8(&self.input[..line_length]).context("NATS sent invalid UTF-8")?;
        let fields: Vec<String> = line.split_ascii_whitespace().map(str::to_owned).collect();
        let payload_length = match fields.first().map(String::as_str) {
            Some("MSG" | "HMSG") => {
                let length = fields.last().context("a message without a length")?;
                length.parse::<usize>()? + 2
            }
            _ => 0,
        };
        let is_complete = self.input.len() >= line_length + 2 + payload_length;
        Ok(is_complete.then_some((line_length, payload_length, fields)))
    }

    fn on_message(&mut self, fields: &[String], payload: &Bytes) -> anyhow::Result<()> {
        let subject = fields.get(1).context("a message without a subject")?;
        if let Some(number) = subject.strip_prefix(&self.inbox()) {
            let number: u64 = number.parse()?;
            let text = String::from_utf8_lossy(payload);
            if text.contains("\"error\"") {
                bail!("JetStream error: {text}");
            }
            if fields.first().is_some_and(|field| field == "HMSG") {
                bail!("NATS error: {}", text.trim());
            }
            for (kind, reply) in [
                (RequestKind::Create, Reply::Watching(1)),
                (RequestKind::Put, Reply::Inserted(JobId(number))),
                (RequestKind::Ack, Reply::Deleted),
            ] {
                if self
                    .replies
                    .complete(|key| key == ReplyKey::Numbered(number, kind), reply)
                {
                    return Ok(());
                }
            }
            bail!("unexpected reply to request {number}");
        }
        // A pulled message has the form `MSG subject sid ack-subject length`.
        let (Some(ack_subject), 5) = (fields.get(3), fields.len()) else {
            bail!("a message that can't be acknowledged: {fields:?}");
        };
        self.last_job += 1;
        let job = JobId(self.last_job);
        self.ack_subjects
            .insert(job, Bytes::from(ack_subject.clone().into_bytes()));
        let body = payload.clone();
        if !self
            .replies
            .complete(|key| key == ReplyKey::Pull, Reply::Reserved { job, body })
        {
            bail!("a message that was not requested");
        }
        Ok(())
    }
}

impl Codec for Nats {
    fn encode(&mut self, request: &Request, out: &mut BytesMut) {
        match request {
            Request::Put { body, .. } => {
                let subject = format!("put.{}", self.stream());
                self.publish(subject.as_bytes(), RequestKind::Put, body, out);
            }
            Request::Reserve | Request::ReserveWithTimeout(_) => {
                let batch = self.options.batch;
                let payload = format!(r#"{{"batch":{batch},"expires":{PULL_EXPIRES_NS}}}"#);
                let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.workers", self.stream());
                let inbox = format!("{}pull", self.inbox());
                let length = payload.len();
                out.extend_from_slice(
                    format!("PUB {subject} {inbox} {length}\r\n{payload}\r\n").as_bytes(),
                );
                (0..batch).for_each(|_| self.replies.push_pending(ReplyKey::Pull));
            }
            Request::Delete(job) => {
                let subject = self.ack_subjects.remove(job).unwrap_or_default();
                self.publish(&subject, RequestKind::Ack, b"+ACK", out);
            }
            other => {
                if let Request::Use(tube) | Request::Watch(tube) = other {
                    self.tube = Some(tube.clone());
                }
                if !self.connect_sent {
                    self.connect_sent = true;
                    let inbox = self.inbox();
                    let handshake = format!(
                        "CONNECT {{\"verbose\":false,\"pedantic\":false,\"headers\":true,\
                         \"no_responders\":true,\"lang\":\"bench\",\"version\":\"1\",\"protocol\":1}}\r\n\
                         SUB {inbox}* 1\r\n"
                    );
                    out.extend_from_slice(handshake.as_bytes());
                }
                let stream = self.stream().to_owned();
                match other {
                    Request::Use(_) if self.options.creates_tube => {
                        let settings = format!(
                            r#"{{"name":"{stream}","subjects":["put.{stream}"],"retention":"workqueue","storage":"file","num_replicas":3}}"#
                        );
                        let subject = format!("$JS.API.STREAM.CREATE.{stream}");
                        self.publish(
                            subject.as_bytes(),
                            RequestKind::Create,
                            settings.as_bytes(),
                            out,
                        );
                    }
                    Request::Watch(_) if self.options.creates_tube => {
                        let settings = format!(
                            r#"{{"stream_name":"{stream}","config":{{"durable_name":"workers","ack_policy":"explicit","ack_wait":{PULL_EXPIRES_NS},"max_ack_pending":-1,"max_waiting":65536}}}}"#
                        );
                        let subject = format!("$JS.API.CONSUMER.DURABLE.CREATE.{stream}.workers");
                        self.publish(
                            subject.as_bytes(),
                            RequestKind::Create,
                            settings.as_bytes(),
                            out,
                        );
                    }
                    _ => {
                        out.extend_from_slice(b"PING\r\n");
                        self.replies.push_pending(ReplyKey::Ping);
                    }
                }
            }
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
            let Some((line_length, payload_length, fields)) = self.peek_operation()? else {
                return Ok(None);
            };
            self.input.advance(line_length + 2);
            let mut payload = self.input.split_to(payload_length).freeze();
            payload.truncate(payload_length.saturating_sub(2));
            match fields.first().map(String::as_str) {
                Some("MSG" | "HMSG") => self.on_message(&fields, &payload)?,
                Some("PING") => out.extend_from_slice(b"PONG\r\n"),
                Some("PONG") => {
                    self.replies
                        .complete(|key| key == ReplyKey::Ping, Reply::Watching(1));
                }
                Some("INFO" | "+OK") => {}
                _ => bail!("NATS error: {}", fields.join(" ")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_pulled_and_its_acknowledgement_confirmed() {
        let options = CodecOptions {
            connection_id: 3,
            creates_tube: false,
            depth: 1,
            batch: 1,
        };
        let mut nats = Nats::new(options);
        let mut out = BytesMut::new();
        nats.encode(&Request::Reserve, &mut out);
        assert!(
            out.split()
                .starts_with(b"PUB $JS.API.CONSUMER.MSG.NEXT.default.workers _INBOX.bench3.pull ")
        );
        nats.feed(b"INFO {}\r\nPING\r\nMSG put.default 1 $JS.ACK.x.1 2\r\nhi\r");
        assert_eq!(nats.decode(&mut out).expect("valid input"), None);
        assert_eq!(out.split(), &b"PONG\r\n"[..]);
        nats.feed(b"\n");
        let reserved = Reply::Reserved {
            job: JobId(1),
            body: Bytes::from_static(b"hi"),
        };
        assert_eq!(nats.decode(&mut out).expect("valid input"), Some(reserved));
        nats.encode(&Request::Delete(JobId(1)), &mut out);
        assert_eq!(
            out.split(),
            &b"PUB $JS.ACK.x.1 _INBOX.bench3.1 4\r\n+ACK\r\n"[..]
        );
        nats.feed(b"MSG _INBOX.bench3.1 1 0\r\n\r\n");
        assert_eq!(
            nats.decode(&mut out).expect("valid input"),
            Some(Reply::Deleted)
        );
    }

    #[test]
    fn a_no_responders_status_is_an_error() {
        let options = CodecOptions {
            connection_id: 0,
            creates_tube: false,
            depth: 1,
            batch: 1,
        };
        let mut nats = Nats::new(options);
        let mut out = BytesMut::new();
        nats.encode(&Request::Delete(JobId(1)), &mut out);
        nats.feed(b"HMSG _INBOX.bench0.1 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n");
        let error = nats.decode(&mut out).expect_err("no responders");
        assert_eq!(error.to_string(), "NATS error: NATS/1.0 503");
    }
}
