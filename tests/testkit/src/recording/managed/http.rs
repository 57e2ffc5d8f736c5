//! Minimal HTTP/1.1 over any stream, so that the same clients run on sockets and in the simulation.

use std::{io, time::Duration};

use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader},
    time::timeout,
};

use super::Environment;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// A request to the API.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method_and_path: String,
    headers: String,
    body: String,
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) body: Value,
    /// An earlier attempt of this request had an unknown outcome, and may still take effect.
    pub(super) retried: bool,
}

/// The head and body of an HTTP request or response that was read from a stream.
pub(super) struct HttpMessage {
    head: String,
    pub(super) body: Vec<u8>,
}

impl Request {
    pub(super) fn new(method: &str, path: &str) -> Self {
        Self {
            method_and_path: format!("{method} /v1/{path}"),
            headers: String::new(),
            body: String::new(),
        }
    }

    /// Creates a request to the queue's path, followed by `suffix`.
    pub(super) fn queue(method: &str, queue: &str, suffix: &str) -> Self {
        Self::new(method, &format!("queues/{queue}{suffix}"))
    }

    /// Creates an SQS request. It is unsigned, because the nodes of the workload require no
    /// authentication.
    pub(super) fn sqs(action: &str) -> Self {
        let request = Self {
            method_and_path: "POST /".to_owned(),
            ..Self::new("POST", "")
        };
        request.header("x-amz-target", &format!("AmazonSQS.{action}"))
    }

    pub(super) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.extend([name, ": ", value, "\r\n"]);
        self
    }

    pub(super) fn json(mut self, body: &Value) -> Self {
        self.body = body.to_string();
        self
    }

    /// Sends the request on a new connection and waits for the response without a time limit. The
    /// error `NotConnected` means that nothing was sent.
    pub(super) async fn send<P: Environment>(
        &self,
        environment: &P,
        node: usize,
    ) -> io::Result<(Response, BufReader<P::Stream>)> {
        let Ok(Ok(mut stream)) = timeout(CONNECT_TIMEOUT, environment.connect_api(node)).await
        else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let Self {
            method_and_path,
            headers,
            body,
        } = self;
        let length = body.len();
        let text = format!(
            "{method_and_path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
        );
        stream.write_all(text.as_bytes()).await?;
        let mut stream = BufReader::new(stream);
        let parsed = HttpMessage::read(&mut stream).await?;
        let status = parsed.head.split(' ').nth(1).unwrap_or_default();
        let response = Response {
            status: status.parse().map_err(io::Error::other)?,
            body: serde_json::from_slice(&parsed.body).unwrap_or_default(),
            retried: false,
        };
        Ok((response, stream))
    }
}

impl Response {
    /// Whether the request, or a message of it, was refused for lack of memory.
    pub(super) fn lacks_memory(&self) -> bool {
        let mut parts = messages(&self.body).iter().chain([&self.body]);
        parts.any(|part| part["code"] == "memory_full")
    }
}

impl HttpMessage {
    pub(super) async fn read(stream: &mut BufReader<impl AsyncRead + Unpin>) -> io::Result<Self> {
        let mut parsed = Self {
            head: String::new(),
            body: Vec::new(),
        };
        while !parsed.head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut parsed.head).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let length = parsed.header("content-length").parse().unwrap_or(0);
        parsed.body.resize(length, 0);
        stream.read_exact(&mut parsed.body).await?;
        Ok(parsed)
    }

    pub(super) fn header(&self, name: &str) -> &str {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers
            .find(|(found, _)| found.eq_ignore_ascii_case(name))
            .map_or("", |(_, value)| value.trim())
    }
}

/// Returns the `messages` array of a response body, or an empty slice.
pub(super) fn messages(body: &Value) -> &[Value] {
    body["messages"].as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn number(value: &Value) -> Option<u32> {
    value.as_u64()?.try_into().ok()
}
