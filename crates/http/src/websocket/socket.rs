//! An open WebSocket: receiving within a memory budget, sending, replies to pings, and the closing
//! handshake.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use axum::extract::ws::{CloseFrame, Message};
use bytes::{Buf, Bytes, BytesMut};
use futures::{FutureExt as _, future::BoxFuture};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, timeout, timeout_at},
};
use trellis_limits::Pace;
use trellis_service::{Budget, Overload, Permit, SEND_TIMEOUT};
use tungstenite::protocol::frame::{
    FrameHeader,
    coding::{Control, Data, OpCode},
};

use super::decoder::{DecodeResult, Decoder, ReadError};

const INPUT_BYTES: usize = 8 * 1024;
/// How long a client may take to finish a message once memory is reserved for it.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a large message waits for memory. A refusal ends the connection, so this is longer than
/// [`MESSAGE_TIMEOUT`], after which a slow client's memory is freed.
const MEMORY_WAIT: Duration = Duration::from_secs(60);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The share of the body pool that a connection's messages count against.
#[derive(Clone)]
pub(crate) struct BudgetAccount {
    /// Returns the pool once the node has started.
    pub(crate) budget: Arc<dyn Fn() -> Option<Budget> + Send + Sync>,
    pub(crate) owner: String,
    pub(crate) address: IpAddr,
}

impl BudgetAccount {
    async fn reserve(self, bytes: usize) -> Option<Permit> {
        let budget = (self.budget)()?;
        let permit = budget.reserve(&self.owner, bytes, MEMORY_WAIT).await;
        if permit.is_none() {
            drop(Overload::Requests.refuse(&self.address));
        }
        permit
    }
}

pub(crate) struct WebSocket<S = TokioIo<Upgraded>> {
    stream: S,
    account: BudgetAccount,
    input: BytesMut,
    decoder: Decoder,
    /// The wait for memory that is in progress. It is stored here so that a canceled `recv` does
    /// not lose its position in the budget's queue.
    pending_permit: Option<BoxFuture<'static, Option<Permit>>>,
    /// When the current message must be complete. It is set while an unfinished message holds
    /// memory.
    deadline: Option<Instant>,
    pace: Pace,
    /// The unsent part of the reply to a ping or close frame.
    reply: Option<Bytes>,
    read_state: ReadState,
    /// False after a close frame was sent or received, and after a frame was sent only in part.
    may_send: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadState {
    Open,
    Closed,
    Failed,
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocket<S> {
    pub(super) fn new(stream: S, account: BudgetAccount) -> Self {
        Self {
            stream,
            account,
            input: BytesMut::with_capacity(INPUT_BYTES),
            decoder: Decoder::default(),
            pending_permit: None,
            deadline: None,
            pace: Pace::default(),
            reply: None,
            read_state: ReadState::Open,
            may_send: true,
        }
    }

    /// Receives a message, or `None` after a close frame or an error. Cancel-safe. A large message
    /// counts against the budget until it is dropped.
    pub(crate) async fn recv(&mut self) -> Option<Result<Message, ReadError>> {
        if self.read_state != ReadState::Open {
            return None;
        }
        let received = self.read_message().await;
        match &received {
            Ok(Message::Text(_) | Message::Binary(_)) => self.deadline = None,
            Ok(Message::Ping(payload)) => self.queue_reply(Message::Pong(payload.clone())),
            Ok(Message::Pong(_)) => {}
            Ok(Message::Close(frame)) => {
                self.queue_reply(Message::Close(frame.clone()));
                self.may_send = false;
                self.read_state = ReadState::Closed;
            }
            Err(_) => self.read_state = ReadState::Failed,
        }
        if self.read_state != ReadState::Open {
            self.decoder = Decoder::default();
        }
        Some(received)
    }

    /// Sends a message without copying it. Returns false if the connection has failed.
    pub(crate) async fn send(&mut self, message: Message) -> bool {
        if !std::mem::take(&mut self.may_send) {
            return false;
        }
        let is_close = matches!(message, Message::Close(_));
        let sending = async {
            self.send_reply().await?;
            self.stream.write_all_buf(&mut encode(message)).await?;
            self.stream.flush().await
        };
        let is_sent = matches!(timeout(SEND_TIMEOUT, sending).await, Ok(Ok(())));
        self.may_send = is_sent && !is_close;
        is_sent
    }

    /// Reads until the client closes, for at most [`CLOSE_TIMEOUT`]. Dropping a socket with unread
    /// data resets it, which can discard the last frames sent.
    pub(crate) async fn finish_close(mut self) {
        let closing = async {
            while self.recv().await.is_some() {}
            match self.read_state {
                // After a read error the frame boundaries are unknown. Shutting down the stream
                // discards the remaining input instead.
                ReadState::Failed => self.stream.shutdown().await,
                ReadState::Open | ReadState::Closed => self.send_reply().await,
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }

    async fn read_message(&mut self) -> Result<Message, ReadError> {
        let deadline = self.deadline;
        with_deadline(deadline, self.send_reply()).await?;
        loop {
            match self.decoder.step(&mut self.input)? {
                DecodeResult::Message(message) => return Ok(message),
                DecodeResult::NeedInput => self.read_input().await?,
                DecodeResult::NeedMemory(bytes) => {
                    let account = &self.account;
                    let reserving = self
                        .pending_permit
                        .get_or_insert_with(|| account.clone().reserve(bytes).boxed());
                    let permit = reserving.await;
                    self.pending_permit = None;
                    self.decoder.grant(permit.ok_or(ReadError::Overloaded)?);
                    self.deadline = Some(Instant::now() + MESSAGE_TIMEOUT);
                    self.pace = Pace::default();
                }
            }
        }
    }

    async fn read_input(&mut self) -> Result<(), ReadError> {
        // The buffer holds at most an incomplete frame header or control frame, so this reuses its
        // allocation.
        self.input.reserve(INPUT_BYTES / 2);
        let reading = with_deadline(self.deadline, self.stream.read_buf(&mut self.input));
        let count = match self.decoder.progress() {
            None => reading.await?,
            Some((permit, received)) => tokio::select! {
                biased;
                count = reading => count?,
                () = self.pace.stalled(permit, received, Pace::HTTP_LAG_MAX) => {
                    return Err(ReadError::TooSlow);
                }
            },
        };
        if count == 0 {
            return Err(ReadError::Disconnected);
        }
        Ok(())
    }

    /// Queues the reply to a ping or close frame. It overwrites nothing, because `read_message`
    /// sends the previous reply before it reads a frame.
    fn queue_reply(&mut self, message: Message) {
        if self.may_send {
            let mut frame = encode(message);
            let size = frame.remaining();
            self.reply = Some(frame.copy_to_bytes(size));
        }
    }

    async fn send_reply(&mut self) -> io::Result<()> {
        if let Some(reply) = &mut self.reply {
            self.stream.write_all_buf(reply).await?;
            self.stream.flush().await?;
            self.reply = None;
        }
        Ok(())
    }
}

async fn with_deadline<T>(
    deadline: Option<Instant>,
    operation: impl Future<Output = io::Result<T>>,
) -> Result<T, ReadError> {
    let result = match deadline {
        Some(deadline) => timeout_at(deadline, operation)
            .await
            .map_err(|_| ReadError::TooSlow)?,
        None => operation.await,
    };
    result.map_err(|_| ReadError::Disconnected)
}

fn encode(message: Message) -> bytes::buf::Chain<Bytes, Bytes> {
    let (opcode, payload) = match message {
        Message::Text(text) => (OpCode::Data(Data::Text), Bytes::from(text)),
        Message::Binary(payload) => (OpCode::Data(Data::Binary), payload),
        Message::Ping(payload) => (OpCode::Control(Control::Ping), payload),
        Message::Pong(payload) => (OpCode::Control(Control::Pong), payload),
        Message::Close(None) => (OpCode::Control(Control::Close), Bytes::new()),
        Message::Close(Some(CloseFrame { code, reason })) => {
            let payload = [&code.to_be_bytes()[..], reason.as_str().as_bytes()].concat();
            (OpCode::Control(Control::Close), Bytes::from(payload))
        }
    };
    let header = FrameHeader {
        opcode,
        ..FrameHeader::default()
    };
    let mut head: Vec<u8> = Vec::new();
    // Writing to a vector cannot fail.
    let _ = header.format(payload.len() as u64, &mut head);
    Buf::chain(Bytes::from(head), payload)
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};

    use super::*;
    use crate::websocket::decoder::tests::frame;

    const SHARE: usize = 100_000;

    /// A socket whose client has sent `input`.
    async fn socket(budget: &Budget, input: &[u8]) -> (WebSocket<DuplexStream>, DuplexStream) {
        let (server, mut client) = duplex(4 * SHARE);
        client.write_all(input).await.expect("written");
        let budget = budget.clone();
        let account = BudgetAccount {
            budget: Arc::new(move || Some(budget.clone())),
            owner: "client".to_owned(),
            address: IpAddr::from([127, 0, 0, 1]),
        };
        (WebSocket::new(server, account), client)
    }

    #[tokio::test]
    async fn a_large_message_waits_until_an_earlier_one_is_dropped() {
        let (budget, large) = (Budget::new(SHARE), frame(0x82, &[7; SHARE]));
        let (mut first, _first_client) = socket(&budget, &large).await;
        let (mut second, _second_client) = socket(&budget, &large).await;
        let (mut small, _small_client) = socket(&budget, &frame(0x81, b"{}")).await;
        let held = first.recv().await;
        let short = Duration::from_millis(20);
        assert!(timeout(short, second.recv()).await.is_err());
        assert_eq!(small.recv().await, Some(Ok(Message::text("{}"))));
        drop(held);
        let expected = Message::binary(vec![7_u8; SHARE]);
        assert_eq!(second.recv().await, Some(Ok(expected)));
        assert!(budget.try_reserve("client", SHARE).is_some());
        assert!(second.input.capacity() <= INPUT_BYTES);
    }

    #[tokio::test]
    async fn an_unfinished_message_returns_its_memory_at_its_deadline() {
        let (budget, large) = (Budget::new(SHARE), frame(0x82, &[7; SHARE]));
        let (mut server, _client) = socket(&budget, &large[..10_000]).await;
        let short = Duration::from_millis(20);
        assert!(timeout(short, server.recv()).await.is_err());
        assert!(budget.try_reserve("client", 1).is_none());
        server.deadline = server.deadline.map(|_| Instant::now());
        assert_eq!(server.recv().await, Some(Err(ReadError::TooSlow)));
        assert!(budget.try_reserve("client", SHARE).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_message_returns_its_memory_when_another_waits() {
        let budget = Budget::new(SHARE);
        let (mut server, _client) = socket(&budget, &frame(0x82, &[7; SHARE])[..10_000]).await;
        assert!(
            timeout(2 * Pace::HTTP_LAG_MAX, server.recv())
                .await
                .is_err()
        );
        let waiting = budget.reserve("client", SHARE, Duration::from_secs(1));
        let (received, permit) = tokio::join!(server.recv(), waiting);
        assert_eq!(received, Some(Err(ReadError::TooSlow)));
        assert!(permit.is_some());
    }

    #[tokio::test]
    async fn pings_and_close_frames_get_replies() {
        let input = [frame(0x89, b"a"), frame(0x88, b"\x03\xe9")].concat();
        let (mut server, mut client) = socket(&Budget::new(SHARE), &input).await;
        assert!(matches!(server.recv().await, Some(Ok(Message::Ping(_)))));
        assert!(server.send(Message::text("b")).await);
        assert!(matches!(server.recv().await, Some(Ok(Message::Close(_)))));
        assert!(!server.send(Message::text("c")).await);
        server.finish_close().await;
        let mut output = Vec::new();
        client.read_to_end(&mut output).await.expect("read");
        assert_eq!(output, b"\x8a\x01a\x81\x01b\x88\x02\x03\xe9");
    }
}
