//! The opening handshake of a WebSocket.

use axum::{
    body::Body,
    extract::{FromRequestParts, WebSocketUpgrade},
    http::{StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tungstenite::handshake::derive_accept_key;

use super::socket::{BudgetAccount, WebSocket};

/// A valid request to open a WebSocket.
pub(crate) struct Upgrade {
    connection: OnUpgrade,
    accept_key: String,
}

impl<S: Send + Sync> FromRequestParts<S> for Upgrade {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Response> {
        let connection = parts.extensions.get::<OnUpgrade>().cloned();
        // axum's extractor is used only to validate the request.
        if let Err(rejection) = WebSocketUpgrade::from_request_parts(parts, state).await {
            return Err(rejection.into_response());
        }
        match (connection, parts.headers.get(header::SEC_WEBSOCKET_KEY)) {
            (Some(connection), Some(key)) => Ok(Self {
                connection,
                accept_key: derive_accept_key(key.as_bytes()),
            }),
            _ => Err(StatusCode::BAD_REQUEST.into_response()),
        }
    }
}

impl Upgrade {
    /// Returns the response that accepts the request. `serve` runs once it is sent.
    pub(crate) fn accept<S, F>(self, account: BudgetAccount, serve: S) -> Response
    where
        S: FnOnce(WebSocket) -> F + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let Self {
            connection,
            accept_key,
        } = self;
        tokio::spawn(async move {
            // This fails if the client has already disconnected.
            let Ok(stream) = connection.await else {
                return;
            };
            serve(WebSocket::new(TokioIo::new(stream), account)).await;
        });
        let headers = [
            (header::CONNECTION, "upgrade"),
            (header::UPGRADE, "websocket"),
            (header::SEC_WEBSOCKET_ACCEPT, accept_key.as_str()),
        ];
        (StatusCode::SWITCHING_PROTOCOLS, headers, Body::empty()).into_response()
    }
}
