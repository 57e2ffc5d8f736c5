//! The codec for the JSON protocol of Amazon SQS, without signatures. A put sends a batch of
//! messages, a reserve receives as many, and a delete deletes them. A batch of one uses the actions
//! for single messages.

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

use super::http::{WAIT_SECONDS, take_response, to_letters};
use super::{Codec, CodecOptions};

/// An SQS connection with at most one request in flight.
#[derive(Debug)]
pub(super) struct Sqs {
    batch: usize,
    /// The URL that `CreateQueue` returned, encoded as a JSON string.
    queue_url: String,
    input: BytesMut,
    pending: Option<Pending>,
    /// The cached JSON body of a send, which is the same for every put.
    send_body: Option<String>,
    /// The receipt handles for the next delete, each encoded as a JSON string.
    handles: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
enum Pending {
    /// A beanstalkd request, such as `watch`, that has no equivalent in SQS. Nothing is sent.
    NoOp,
    Create,
    Send,
    Receive,
    Delete,
}

/// The fields that the benchmark reads from the response to any action.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Response {
    queue_url: Option<Value>,
    message_id: Option<IgnoredAny>,
    messages: Vec<Message>,
    successful: Vec<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    receipt_handle: Value,
}

impl Sqs {
    pub(super) fn new(options: CodecOptions) -> Self {
        Self {
            batch: options.batch,
            queue_url: String::new(),
            input: BytesMut::new(),
            pending: None,
            send_body: None,
            handles: Vec::new(),
        }
    }

    /// Returns the action `single` if the batch size is one, and otherwise `batch`.
    fn action(&self, single: &'static str, batch: &'static str) -> &'static str {
        if self.batch == 1 { single } else { batch }
    }

    /// Returns the JSON body of a send or a delete. Each message gets one of the JSON-encoded
    /// `values` in its `field`.
    fn request_body(&self, field: &str, values: &[String]) -> String {
        let url = &self.queue_url;
        if let [value] = values {
            return format!(r#"{{"QueueUrl":{url},"{field}":{value}}}"#);
        }
        let entries = values.iter().enumerate();
        let entries = entries.map(|(id, value)| format!(r#"{{"Id":"{id}","{field}":{value}}}"#));
        let entries = entries.collect::<Vec<_>>().join(",");
        format!(r#"{{"QueueUrl":{url},"Entries":[{entries}]}}"#)
    }

    /// Receives as many messages as are needed to complete the batch.
    fn receive(&mut self, out: &mut BytesMut) {
        let (url, max) = (&self.queue_url, self.batch - self.handles.len());
        let body = format!(
            r#"{{"QueueUrl":{url},"MaxNumberOfMessages":{max},"VisibilityTimeout":600,"WaitTimeSeconds":{WAIT_SECONDS}}}"#
        );
        write_request("ReceiveMessage", &body, out);
        self.pending = Some(Pending::Receive);
    }
}

fn write_request(action: &str, body: &str, out: &mut BytesMut) {
    let head = format!(
        "POST / HTTP/1.1\r\nhost: 127.0.0.1\r\nx-amz-target: AmazonSQS.{action}\r\n\
         content-type: application/x-amz-json-1.0\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    out.extend_from_slice(head.as_bytes());
    out.extend_from_slice(body.as_bytes());
}

impl Codec for Sqs {
    fn encode(&mut self, request: &Request, out: &mut BytesMut) {
        self.pending = Some(match request {
            Request::Use(queue) => {
                let body = serde_json::json!({ "QueueName": queue.as_str() });
                write_request("CreateQueue", &body.to_string(), out);
                Pending::Create
            }
            Request::Put { body, .. } => {
                let body = self.send_body.take().unwrap_or_else(|| {
                    let text = format!(r#""{}""#, to_letters(body));
                    self.request_body("MessageBody", &vec![text; self.batch])
                });
                write_request(self.action("SendMessage", "SendMessageBatch"), &body, out);
                self.send_body = Some(body);
                Pending::Send
            }
            Request::Reserve | Request::ReserveWithTimeout(_) => return self.receive(out),
            Request::Delete(_) => {
                let body = self.request_body("ReceiptHandle", &self.handles);
                self.handles.clear();
                let action = self.action("DeleteMessage", "DeleteMessageBatch");
                write_request(action, &body, out);
                Pending::Delete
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
        let body = match pending {
            Pending::NoOp => BytesMut::new(),
            _ => match take_response(&mut self.input)? {
                Some(body) => body,
                None => return Ok(None),
            },
        };
        self.pending = None;
        let is_single = self.batch == 1;
        let response: Response = match pending {
            Pending::NoOp => Response::default(),
            // `DeleteMessage` has no result, and servers differ in the body that they send for it.
            Pending::Delete if is_single => return Ok(Some(Reply::Deleted)),
            _ => serde_json::from_slice(&body)?,
        };
        // A batch request has the status 200 even if its entries fail.
        let is_complete = if is_single {
            response.message_id.is_some()
        } else {
            response.successful.len() == self.batch
        };
        Ok(Some(match pending {
            Pending::NoOp => Reply::Watching(1),
            Pending::Create => {
                let url = response.queue_url.context("the response has no QueueUrl")?;
                self.queue_url = url.to_string();
                Reply::Watching(1)
            }
            Pending::Receive => {
                let handles = response
                    .messages
                    .iter()
                    .map(|message| &message.receipt_handle);
                for handle in handles {
                    self.handles.push(serde_json::to_string(handle)?);
                }
                if self.handles.len() < self.batch {
                    self.receive(out);
                    return Ok(None);
                }
                Reply::Reserved {
                    job: JobId(0),
                    body: Bytes::new(),
                }
            }
            Pending::Send if is_complete => Reply::Inserted(JobId(0)),
            Pending::Delete if is_complete => Reply::Deleted,
            Pending::Send | Pending::Delete => bail!(
                "not all messages succeeded: {}",
                String::from_utf8_lossy(&body)
            ),
        }))
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::{Priority, Seconds, TubeName};

    use super::*;

    const PUT: Request = Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Bytes::from_static(&[0, 1, 2]),
    };

    fn connection(batch: usize) -> Sqs {
        let mut sqs = Sqs::new(CodecOptions {
            batch,
            ..CodecOptions::default()
        });
        encode(
            &mut sqs,
            &Request::Use(TubeName::parse(b"q").expect("valid")),
        );
        let reply = respond(&mut sqs, 200, r#"{"QueueUrl":"u"}"#).0;
        assert_eq!(reply.expect("valid"), Some(Reply::Watching(1)));
        sqs
    }

    fn encode(sqs: &mut Sqs, request: &Request) -> String {
        let mut out = BytesMut::new();
        sqs.encode(request, &mut out);
        String::from_utf8_lossy(&out).into_owned()
    }

    /// Feeds a response to the codec. Returns the decoded reply, and any follow-up request that the
    /// codec wrote.
    fn respond(sqs: &mut Sqs, status: u16, body: &str) -> (anyhow::Result<Option<Reply>>, String) {
        let (length, mut out) = (body.len(), BytesMut::new());
        sqs.feed(
            format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}").as_bytes(),
        );
        let reply = sqs.decode(&mut out);
        (reply, String::from_utf8_lossy(&out).into_owned())
    }

    #[test]
    fn a_batch_of_one_uses_the_single_actions() {
        let mut sqs = connection(1);
        let send = encode(&mut sqs, &PUT);
        assert!(send.contains("AmazonSQS.SendMessage\r\n"), "{send}");
        assert!(send.ends_with(r#"{"QueueUrl":"u","MessageBody":"abc"}"#));
        let reply = respond(&mut sqs, 200, r#"{"MessageId":"1"}"#).0;
        assert_eq!(reply.expect("valid"), Some(Reply::Inserted(JobId(0))));
        encode(&mut sqs, &Request::Reserve);
        let reply = respond(&mut sqs, 200, r#"{"Messages":[{"ReceiptHandle":"a"}]}"#).0;
        assert!(reply.expect("valid").is_some());
        let delete = encode(&mut sqs, &Request::Delete(JobId(0)));
        assert!(delete.contains("AmazonSQS.DeleteMessage\r\n"), "{delete}");
        assert!(delete.ends_with(r#"{"QueueUrl":"u","ReceiptHandle":"a"}"#));
        let reply = respond(&mut sqs, 200, "").0;
        assert_eq!(reply.expect("valid"), Some(Reply::Deleted));
    }

    #[test]
    fn a_short_receive_is_repeated_until_the_batch_is_full() {
        let mut sqs = connection(2);
        encode(&mut sqs, &Request::Reserve);
        for (body, missing) in [("{}", 2), (r#"{"Messages":[{"ReceiptHandle":"a"}]}"#, 1)] {
            let (reply, next) = respond(&mut sqs, 200, body);
            assert_eq!(reply.expect("valid"), None);
            assert!(next.contains(&format!(r#""MaxNumberOfMessages":{missing},"#)));
        }
        let reply = respond(&mut sqs, 200, r#"{"Messages":[{"ReceiptHandle":"b"}]}"#).0;
        assert!(matches!(reply, Ok(Some(Reply::Reserved { .. }))));
        let delete = encode(&mut sqs, &Request::Delete(JobId(0)));
        assert!(delete.contains("AmazonSQS.DeleteMessageBatch\r\n"));
        let entries = r#"[{"Id":"0","ReceiptHandle":"a"},{"Id":"1","ReceiptHandle":"b"}]"#;
        assert!(delete.contains(entries), "{delete}");
    }

    #[test]
    fn an_error_status_and_a_partial_batch_are_errors() {
        let partial = r#"{"Successful":[{"Id":"0"}],"Failed":[{"Id":"1"}]}"#;
        for request in [PUT, Request::Delete(JobId(0))] {
            for (batch, status, body) in [(1, 400, "{}"), (2, 503, "{}"), (2, 200, partial)] {
                let mut sqs = connection(batch);
                encode(&mut sqs, &request);
                let reply = respond(&mut sqs, status, body).0;
                assert!(reply.is_err(), "{request:?} {status} {body}");
            }
        }
    }
}
