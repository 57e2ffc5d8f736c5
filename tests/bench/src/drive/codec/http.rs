//! The codec for Trellis's HTTP API. A put sends a batch of messages, a reserve pulls as many, and
//! a delete acknowledges them.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use serde::Deserialize;
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

use super::{Codec, CodecOptions};

/// The long-polling time of a pull or an SQS receive. If no message arrives in this time, the
/// request is repeated.
pub(super) const WAIT_SECONDS: u32 = 20;
const HEADERS_MAX: usize = 16;

/// An HTTP connection with at most one request in flight.
#[derive(Debug)]
pub(super) struct Http {
    options: CodecOptions,
    queue: String,
    input: BytesMut,
    pending: Option<Pending>,
    /// The cached JSON body of a send, which is the same for every put.
    send_body: Option<String>,
    /// The IDs of the message leases that the next delete acknowledges.
    leases: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
enum Pending {
    /// A beanstalkd request, such as `watch`, that has no equivalent in the API. Nothing is sent.
    NoOp,
    Create,
    Send,
    Pull,
    Settle,
}

/// The fields that the benchmark reads from the response to a send, a pull or a settlement.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Response {
    messages: Vec<Message>,
    refused: usize,
    results: BTreeMap<String, SettleResult>,
}

#[derive(Debug, Deserialize)]
struct Message {
    lease_id: Option<String>,
}

#[derive(Debug, Deserialize)]
struct SettleResult {
    status: String,
}

impl Http {
    pub(super) fn new(options: CodecOptions) -> Self {
        Self {
            options,
            queue: String::new(),
            input: BytesMut::new(),
            pending: None,
            send_body: None,
            leases: Vec::new(),
        }
    }

    fn write_request(&self, method: &str, path: &str, body: &str, out: &mut BytesMut) {
        let header = format!(
            "{method} /v1/queues/{}{path} HTTP/1.1\r\nhost: 127.0.0.1\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n",
            self.queue,
            body.len()
        );
        out.extend_from_slice(header.as_bytes());
        out.extend_from_slice(body.as_bytes());
    }

    /// Pulls as many messages as are needed to complete the batch.
    fn pull(&mut self, out: &mut BytesMut) {
        let max = self.options.batch - self.leases.len();
        let body = format!(r#"{{"max":{max},"timeout_s":600,"wait_s":{WAIT_SECONDS}}}"#);
        self.write_request("POST", "/pull", &body, out);
        self.pending = Some(Pending::Pull);
    }
}

/// Removes the next complete response from `input` and returns its body. A status other than 2xx is
/// an error.
pub(super) fn take_response(input: &mut BytesMut) -> anyhow::Result<Option<BytesMut>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(body_start) = head.parse(input)? else {
        return Ok(None);
    };
    let mut headers = head.headers.iter();
    let length = headers.find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length = length.context("the response has no Content-Length")?;
    let length: usize = std::str::from_utf8(length.value)?.parse()?;
    let status = head.code.unwrap_or_default();
    if input.len() < body_start + length {
        return Ok(None);
    }
    input.advance(body_start);
    let body = input.split_to(length);
    ensure!(
        (200..300).contains(&status),
        "HTTP {status}: {}",
        String::from_utf8_lossy(&body)
    );
    Ok(Some(body))
}

/// Maps each byte to a lowercase letter, so that the body can be sent as a JSON string.
pub(super) fn to_letters(bytes: &[u8]) -> String {
    bytes
        .iter()
        .map(|byte| char::from(b'a' + byte % 26))
        .collect()
}

/// Returns the JSON body of a request that sends `count` messages. Each message is a JSON string
/// that, with its quotes, is as long as `body`.
pub(crate) fn send_body(body: &[u8], count: usize) -> String {
    let text = to_letters(body.get(2..).unwrap_or_default());
    let message = format!(r#"{{"body":"{text}"}}"#);
    match count {
        1 => message,
        _ => format!(r#"{{"messages":[{}]}}"#, vec![message; count].join(",")),
    }
}

impl Codec for Http {
    fn encode(&mut self, request: &Request, out: &mut BytesMut) {
        self.pending = Some(match request {
            Request::Use(queue) => {
                queue.as_str().clone_into(&mut self.queue);
                self.write_request("PUT", "", "{}", out);
                Pending::Create
            }
            Request::Put { body, .. } => {
                let cached = self.send_body.take();
                let body = cached.unwrap_or_else(|| send_body(body, self.options.batch));
                self.write_request("POST", "/messages", &body, out);
                self.send_body = Some(body);
                Pending::Send
            }
            Request::Reserve | Request::ReserveWithTimeout(_) => return self.pull(out),
            Request::Delete(_) => {
                let body = serde_json::json!({ "ack": std::mem::take(&mut self.leases) });
                self.write_request("POST", "/settle", &body.to_string(), out);
                Pending::Settle
            }
            _ => Pending::NoOp,
        });
    }

    fn feed(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    fn decode(&mut self, out: &mut BytesMut) -> anyhow::Result<Option<Reply>> {
        let Some(pending) = self.pending else {
            return Ok(None);
        };
        let response: Response = match pending {
            Pending::NoOp => Response::default(),
            _ => match take_response(&mut self.input)? {
                None => return Ok(None),
                // This response describes the queue and has a different schema, so it is not
                // parsed.
                Some(_) if matches!(pending, Pending::Create) => Response::default(),
                Some(body) => serde_json::from_slice(&body)?,
            },
        };
        self.pending = None;
        let batch = self.options.batch;
        Ok(Some(match pending {
            Pending::NoOp | Pending::Create => Reply::Watching(1),
            Pending::Send if response.messages.len() == batch && response.refused == 0 => {
                Reply::Inserted(JobId(0))
            }
            Pending::Pull => {
                let messages = response.messages.into_iter();
                self.leases
                    .extend(messages.filter_map(|item| item.lease_id));
                if self.leases.len() < batch {
                    self.pull(out);
                    return Ok(None);
                }
                Reply::Reserved {
                    job: JobId(0),
                    body: Bytes::new(),
                }
            }
            Pending::Settle
                if response
                    .results
                    .values()
                    .filter(|item| item.status == "done")
                    .count()
                    == batch =>
            {
                Reply::Deleted
            }
            Pending::Send | Pending::Settle => bail!("not all messages succeeded: {response:?}"),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(batch: usize) -> Http {
        Http::new(CodecOptions {
            batch,
            ..CodecOptions::default()
        })
    }

    fn respond(http: &mut Http, status: u16, body: &str) {
        let length = body.len();
        http.feed(
            format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}").as_bytes(),
        );
    }

    #[test]
    fn a_short_pull_is_repeated_until_the_batch_is_full() {
        let (mut http, mut out) = (connection(2), BytesMut::new());
        http.encode(&Request::Reserve, &mut out);
        out.clear();
        respond(&mut http, 200, r#"{"messages":[{"lease_id":"1.1"}]}"#);
        assert_eq!(http.decode(&mut out).expect("valid"), None);
        assert!(String::from_utf8_lossy(&out.split()).contains(r#""max":1,"#));
        respond(&mut http, 200, r#"{"messages":[{"lease_id":"2.1"}]}"#);
        let reply = http.decode(&mut out).expect("valid");
        assert!(matches!(reply, Some(Reply::Reserved { .. })), "{reply:?}");
        http.encode(&Request::Delete(JobId(0)), &mut out);
        assert!(out.ends_with(br#"{"ack":["1.1","2.1"]}"#));
    }

    #[test]
    fn an_error_status_and_a_partial_settlement_are_errors() {
        for (status, body) in [
            (503, "{}"),
            (200, r#"{"results":{"1.1":{"status":"stale"}}}"#),
        ] {
            let (mut http, mut out) = (connection(1), BytesMut::new());
            http.encode(&Request::Delete(JobId(0)), &mut out);
            respond(&mut http, status, body);
            assert!(http.decode(&mut out).is_err(), "{status} {body}");
        }
    }
}
