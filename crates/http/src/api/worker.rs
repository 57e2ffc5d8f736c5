//! Connects the WebSocket of `/v1/work` to a worker session.

use axum::{
    extract::ws::{CloseFrame, Message, close_code},
    response::Response,
};
use trellis_service::{QueueService, WorkerAuth, WorkerEvent, WorkerTransport};

use crate::websocket::{BudgetAccount, ReadError, Upgrade, WebSocket, close_frame_for, going_away};

/// The close code with which a worker announces a planned exit if it cannot send 1001 (going away),
/// as in JavaScript.
const PLANNED_EXIT_CODE: u16 = 4001;

pub(super) fn accept(
    upgrade: Upgrade,
    account: BudgetAccount,
    service: QueueService,
    auth: WorkerAuth,
) -> Response {
    upgrade.accept(account, |socket| async move {
        service.serve_worker(auth, WorkerSocket(socket, None)).await
    })
}

/// A worker's WebSocket, and the close frame to send after a read error.
struct WorkerSocket(WebSocket, Option<CloseFrame>);

impl WorkerTransport for WorkerSocket {
    async fn receive(&mut self) -> WorkerEvent {
        loop {
            return match self.0.recv().await {
                Some(Ok(Message::Text(text))) => WorkerEvent::Frame(text.into()),
                Some(Ok(Message::Binary(text))) => WorkerEvent::Frame(text),
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                Some(Ok(Message::Close(Some(frame))))
                    if [close_code::AWAY, PLANNED_EXIT_CODE].contains(&frame.code) =>
                {
                    WorkerEvent::Closed
                }
                Some(Err(error)) => {
                    self.1 = Some(close_frame_for(error));
                    match error {
                        ReadError::Overloaded => WorkerEvent::Closed,
                        _ => WorkerEvent::Disconnected,
                    }
                }
                Some(Ok(Message::Close(_))) | None => WorkerEvent::Disconnected,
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
