//! Workers that use the HTTP API. Each does only what the manual asks of it.

use std::{
    io::{self, ErrorKind},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use serde_json::{Value, json};
use trellis_testkit::admin::http_request;
use tungstenite::{Error, Message, WebSocket};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// Sends a pull or a settlement. An error is one that the manual's worker retries.
pub(super) fn post(api: SocketAddr, queue: &str, action: &str, body: &Value) -> io::Result<Value> {
    let path = format!("/v1/queues/{queue}/{action}");
    let response = http_request(api, "POST", &path, &body.to_string(), REQUEST_TIMEOUT)?;
    match response.status {
        200 => Ok(serde_json::from_str(&response.body)?),
        404 | 500.. => Err(io::Error::other(response.body)),
        status => panic!("{action} got {status}: {}", response.body),
    }
}

/// Subscribes once, and ignores problems. Only a closed connection makes its user start again.
pub(super) struct WebSocketWorker(WebSocket<TcpStream>);

impl WebSocketWorker {
    pub(super) fn connect(api: SocketAddr, queues: &[&str]) -> io::Result<Self> {
        let stream = TcpStream::connect(api)?;
        let url = format!("ws://{api}/v1/work");
        let connected = tungstenite::client(url, stream);
        let (socket, _) = connected.map_err(|error| io::Error::other(error.to_string()))?;
        socket.get_ref().set_read_timeout(Some(POLL_TIMEOUT))?;
        let mut worker = Self(socket);
        for queue in queues {
            worker.send(&json!({ "queue": queue, "max_batch_size": 1 }))?;
        }
        Ok(worker)
    }

    pub(super) fn send(&mut self, frame: &Value) -> io::Result<()> {
        let sent = self.0.send(Message::text(frame.to_string()));
        sent.map_err(io::Error::other)
    }

    /// Returns the next frame, if one arrives soon. Fails if the connection is closed.
    pub(super) fn poll(&mut self) -> io::Result<Option<Value>> {
        match self.0.read() {
            Ok(Message::Text(text)) => Ok(Some(serde_json::from_str(&text)?)),
            Ok(Message::Close(_)) => Err(ErrorKind::ConnectionAborted.into()),
            Ok(_) => Ok(None),
            Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Closes the connection, which returns an unsettled message without a failure.
    pub(super) fn close(mut self) {
        let _ = self.0.close(None);
    }
}
