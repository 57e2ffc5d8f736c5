//! The codec for Redis, which speaks RESP.
//!
//! It follows the *reliable queue* pattern of the Redis documentation. A put is an `LPUSH` to the
//! tube's list. A reserve is a `BRPOPLPUSH` from there to the connection's own processing list, and
//! a delete is an `LREM` from that list.

use std::collections::{BTreeMap, VecDeque};

use anyhow::{Context, bail};
use bytes::{Buf, Bytes, BytesMut};
use trellis_types::{JobId, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{Codec, CodecOptions};

#[derive(Debug)]
pub(super) struct Redis {
    /// The name of the list that contains this connection's reserved jobs.
    processing_list: String,
    tube: Option<TubeName>,
    input: BytesMut,
    pending: VecDeque<RequestKind>,
    /// The latest job ID given to a reserved element. List elements have no IDs, so the codec
    /// assigns them.
    last_job: u64,
    /// The bodies of the reserved jobs, because `LREM` identifies an element by its value.
    reserved: BTreeMap<JobId, Bytes>,
}

#[derive(Debug)]
enum RequestKind {
    /// A `PING` that stands in for a request without an equivalent in Redis, with the reply to
    /// return for it.
    Ping(Reply),
    Put,
    Reserve,
    Delete,
}

/// The kinds of RESP values with which Redis replies to these commands.
#[derive(Debug, PartialEq)]
enum Value {
    SimpleString(String),
    Integer(i64),
    Bulk(Bytes),
    Nil,
}

impl Redis {
    pub(super) fn new(options: CodecOptions) -> Self {
        Self {
            processing_list: format!("taken-{}", options.connection_id),
            tube: None,
            input: BytesMut::new(),
            pending: VecDeque::new(),
            last_job: 0,
            reserved: BTreeMap::new(),
        }
    }

    /// Consumes the next value, or returns `None` if it is incomplete. A RESP error is returned as
    /// an error.
    fn take_value(&mut self) -> anyhow::Result<Option<Value>> {
        let Some(line_length) = self.input.windows(2).position(|pair| pair == b"\r\n") else {
            return Ok(None);
        };
        let text = std::str::from_utf8(&self.input[1..line_length])
            .context("Redis sent invalid UTF-8")?
            .to_owned();
        let value = match self.input[0] {
            b'+' => Value::SimpleString(text),
            b'-' => bail!("Redis error: {text}"),
            b':' => Value::Integer(text.parse()?),
            b'$' | b'*' if text == "-1" => Value::Nil,
            b'$' => {
                let length: usize = text.parse()?;
                if self.input.len() < line_length + 2 + length + 2 {
                    return Ok(None);
                }
                self.input.advance(line_length + 2);
                let body = self.input.split_to(length).freeze();
                self.input.advance(2);
                return Ok(Some(Value::Bulk(body)));
            }
            other => bail!("Redis begins a value with {:?}", char::from(other)),
        };
        self.input.advance(line_length + 2);
        Ok(Some(value))
    }
}

impl Codec for Redis {
    fn encode(&mut self, request: &Request, out: &mut BytesMut) {
        let list = self.tube.as_ref().map_or("default", TubeName::as_str);
        match request {
            Request::Put { body, .. } => {
                write_command(&[b"LPUSH", list.as_bytes(), body], out);
                self.pending.push_back(RequestKind::Put);
            }
            Request::Reserve | Request::ReserveWithTimeout(_) => {
                let args: [&[u8]; 4] = [
                    b"BRPOPLPUSH",
                    list.as_bytes(),
                    self.processing_list.as_bytes(),
                    b"0",
                ];
                write_command(&args, out);
                self.pending.push_back(RequestKind::Reserve);
            }
            Request::Delete(job) => {
                let body = self.reserved.remove(job).unwrap_or_default();
                write_command(
                    &[b"LREM", self.processing_list.as_bytes(), b"1", &body],
                    out,
                );
                self.pending.push_back(RequestKind::Delete);
            }
            other => {
                if let Request::Use(tube) | Request::Watch(tube) = other {
                    self.tube = Some(tube.clone());
                }
                write_command(&[b"PING"], out);
                self.pending
                    .push_back(RequestKind::Ping(Reply::Watching(1)));
            }
        }
    }

    fn feed(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    fn decode(&mut self, _: &mut BytesMut) -> anyhow::Result<Option<Reply>> {
        let Some(value) = self.take_value()? else {
            return Ok(None);
        };
        let kind = self.pending.pop_front();
        Ok(Some(match (kind, value) {
            (Some(RequestKind::Ping(reply)), Value::SimpleString(_)) => reply,
            (Some(RequestKind::Put), Value::Integer(length)) => {
                Reply::Inserted(JobId(length.unsigned_abs()))
            }
            (Some(RequestKind::Reserve), Value::Bulk(body)) => {
                self.last_job += 1;
                let job = JobId(self.last_job);
                self.reserved.insert(job, body.clone());
                Reply::Reserved { job, body }
            }
            (Some(RequestKind::Reserve), Value::Nil) => Reply::TimedOut,
            (Some(RequestKind::Delete), Value::Integer(1)) => Reply::Deleted,
            (Some(RequestKind::Delete), Value::Integer(_)) => Reply::NotFound,
            (kind, value) => bail!("Redis answers {kind:?} with {value:?}"),
        }))
    }
}

fn write_command(args: &[&[u8]], out: &mut BytesMut) {
    out.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::{Priority, Seconds};

    use super::*;

    #[test]
    fn put_reserve_and_delete_map_to_list_commands() {
        let options = CodecOptions {
            connection_id: 7,
            creates_tube: true,
            depth: 1,
            batch: 1,
        };
        let mut redis = Redis::new(options);
        let mut out = BytesMut::new();
        let put = Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(1),
            body: Bytes::from_static(b"a\r\nb"),
        };
        redis.encode(&put, &mut out);
        assert_eq!(
            out.split(),
            &b"*3\r\n$5\r\nLPUSH\r\n$7\r\ndefault\r\n$4\r\na\r\nb\r\n"[..]
        );
        redis.encode(&Request::Reserve, &mut out);
        let mut replies = Vec::new();
        // Feed one byte at a time, because decoding must not depend on how the input is split.
        for byte in b":1\r\n$4\r\na\r\nb\r\n" {
            redis.feed(&[*byte]);
            replies.extend(redis.decode(&mut out).expect("valid input"));
        }
        let reserved = Reply::Reserved {
            job: JobId(1),
            body: Bytes::from_static(b"a\r\nb"),
        };
        assert_eq!(replies, [Reply::Inserted(JobId(1)), reserved]);
        out.clear();
        redis.encode(&Request::Delete(JobId(1)), &mut out);
        assert_eq!(
            out.split(),
            &b"*4\r\n$4\r\nLREM\r\n$7\r\ntaken-7\r\n$1\r\n1\r\n$4\r\na\r\nb\r\n"[..]
        );
        redis.feed(b":0\r\n-ERR no\r\n");
        assert_eq!(
            redis.decode(&mut out).expect("valid input"),
            Some(Reply::NotFound)
        );
        let error = redis.decode(&mut out).expect_err("Redis reported an error");
        assert_eq!(error.to_string(), "Redis error: ERR no");
    }
}
