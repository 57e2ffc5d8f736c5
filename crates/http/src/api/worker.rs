//! Connects the WebSocket of `/v1/work` to a worker session.

use axum::{
    extract::ws::{CloseFrame, Message, close_code},
    response::Response,
};
use trellis_service::{Incoming, QueueService, WorkerAuth, WorkerTransport};

use crate::websocket::{Account, ReadError, Upgrade, WebSocket, going_away, unreadable};

/// The close code for a planned exit that JavaScript, which may not send 1001, can use.
const LEAVING: u16 = 4001;

pub(super) fn accept(
    upgrade: Upgrade,
    account: Account,
    service: QueueService,
    auth: WorkerAuth,
) -> Response {
    upgrade.accept(account, |socket| async move {
        service.serve_worker(auth, Socket(socket, None)).await
    })
}

/// A connection, and why it has to be closed.
struct Socket(WebSocket, Option<CloseFrame>);

impl WorkerTransport for Socket {
    async fn receive(&mut self) -> Incoming {
        loop {
            return match self.0.recv().await {
                Some(Ok(Message::Text(text))) => Incoming::Frame(text.into()),
                Some(Ok(Message::Binary(text))) => Incoming::Frame(text),
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                Some(Ok(Message::Close(Some(frame))))
                    if [close_code::AWAY, LEAVING].contains(&frame.code) =>
                {
                    Incoming::Left
                }
                Some(Err(error)) => {
                    self.1 = Some(unreadable(error));
                    match error {
                        ReadError::Overloaded => Incoming::Left,
                        _ => Incoming::Disconnected,
                    }
                }
                Some(Ok(Message::Close(_))) | None => Incoming::Disconnected,
            };
        }
    }

    async fn send(&mut self, frame: String) -> bool {
        self.0.send(Message::Text(frame.into())).await
    }

    async fn ping(&mut self) -> bool {
        self.0.send(Message::Ping("".into())).await
    }

    async fn redirect(&mut self) {
        self.0.send(Message::Close(Some(going_away()))).await;
    }

    async fn close(mut self) {
        if let Some(reason) = self.1 {
            self.0.send(Message::Close(Some(reason))).await;
        }
        self.0.finish_close().await;
    }
}
