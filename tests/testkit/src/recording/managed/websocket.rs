//! The client side of a WebSocket, as far as `/v1/work` needs it.

use std::{io, time::Duration};

use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    time::timeout,
};

use super::{Environment, http::Request};

const TEXT: u8 = 0x81;
const CLOSE: u8 = 0x88;
const MASKED: u8 = 0x80;
const GOING_AWAY: u16 = 1001;

pub(super) struct WebSocket<P: Environment>(BufReader<P::Stream>);

impl<P: Environment> WebSocket<P> {
    pub(super) async fn open(environment: &P, node: usize) -> Option<Self> {
        let request = Request::new("GET", "work")
            .header("connection", "upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
        let (response, stream) = request.send(environment, node).await.ok()?;
        (response.status == 101).then_some(Self(stream))
    }

    pub(super) async fn send(&mut self, value: &Value) -> Option<()> {
        self.write(TEXT, value.to_string().as_bytes()).await.ok()
    }

    async fn write(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let length = u16::try_from(payload.len()).map_err(io::Error::other)?;
        let head = match length.to_be_bytes() {
            [0, short @ ..126] => vec![kind, MASKED | short],
            [high, low] => vec![kind, MASKED | 126, high, low],
        };
        // A mask of zeros leaves the payload unchanged.
        self.0
            .write_all(&[&head[..], &[0; 4], payload].concat())
            .await
    }

    /// Returns the next text frame as JSON, or `None` if the connection closes or fails, or no
    /// frame starts within `idle`.
    pub(super) async fn receive(&mut self, idle: Duration) -> Option<Value> {
        loop {
            timeout(idle, self.0.fill_buf()).await.ok()?.ok()?;
            let kind = self.0.read_u8().await.ok()?;
            let length = match self.0.read_u8().await.ok()? {
                126 => self.0.read_u16().await.ok()?.into(),
                127 => self.0.read_u64().await.ok()?.try_into().ok()?,
                short => usize::from(short),
            };
            let mut payload = vec![0; length];
            self.0.read_exact(&mut payload).await.ok()?;
            match kind {
                TEXT => return serde_json::from_slice(&payload).ok(),
                CLOSE => return None,
                _ => {}
            }
        }
    }

    /// Closes the connection in an orderly way, so the server returns the unsettled messages
    /// without counting a failure.
    pub(super) async fn close(mut self) {
        if self.write(CLOSE, &GOING_AWAY.to_be_bytes()).await.is_ok() {
            let _ = self.0.read_to_end(&mut Vec::new()).await;
        }
    }
}
