//! Moves HTTP clients off a node that stops or does not serve, without cutting off a request.
//!
//! A load balancer that routes connections, such as a Kubernetes Service, moves a client only when
//! that reconnects. Its retries would otherwise all reach the same node.

use std::sync::{Arc, OnceLock};

use axum::{
    body::{Bytes, HttpBody as _, to_bytes},
    extract::{ConnectInfo, Request, State},
    http::{HeaderValue, StatusCode, header},
    middleware::Next,
    response::Response,
};
use trellis_node::{Node, OpenRequest};

use crate::listener::Connection;

/// A response of this size fits into the smallest send buffer.
const IMMEDIATE_BYTES_MAX: u64 = 2 * 1024;

/// The state of [`track_request`].
#[derive(Clone)]
pub(crate) struct RequestTracker {
    pub(crate) node: Arc<OnceLock<Node>>,
    /// Recognizes the requests of the port's protocol that change nothing.
    pub(crate) is_read: fn(&Request) -> bool,
}

/// Middleware that makes a stop wait for the request. It also ends the connection after the
/// response if the client would be better served by another node.
pub(crate) async fn track_request(
    State(tracker): State<RequestTracker>,
    ConnectInfo(client): ConnectInfo<Connection>,
    request: Request,
    next: Next,
) -> Response {
    let is_read = (tracker.is_read)(&request);
    let open = tracker
        .node
        .get()
        .map(|node| node.data_plane().open_request(is_read));
    let mut response = next.run(request).await;
    let may_stay = tracker.node.get().is_some_and(|node| {
        let data_plane = node.data_plane();
        data_plane.is_ready()
            && !node.cluster().is_draining()
            && !data_plane.is_dismissed(client.opened_at)
    });
    if !may_stay && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    match open {
        Some(open) => hold_until_sent(response, open).await,
        None => response,
    }
}

/// Keeps the request open until the last byte of a large response is in the socket. hyper takes a
/// body at once, and drops its bytes as it writes them.
async fn hold_until_sent(response: Response, open: OpenRequest) -> Response {
    let length = response.body().size_hint().exact();
    if length.is_none_or(|length| length <= IMMEDIATE_BYTES_MAX) {
        return response;
    }
    let (head, body) = response.into_parts();
    // A body of a known length is in memory, so reading it neither waits nor fails.
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let body = Bytes::from_owner(UnsentBody { bytes, _open: open });
    Response::from_parts(head, body.into())
}

struct UnsentBody {
    bytes: Bytes,
    _open: OpenRequest,
}

impl AsRef<[u8]> for UnsentBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
