//! Moves HTTP clients off a node that stops or does not serve, without cutting off a request.
//!
//! A load balancer that routes connections, such as a Kubernetes Service, moves a client only when
//! that reconnects. Its retries would otherwise all reach the same node.

use std::sync::{Arc, OnceLock};

use axum::{
    extract::{ConnectInfo, Request, State},
    http::{HeaderValue, StatusCode, header},
    middleware::Next,
    response::Response,
};
use trellis_node::Node;

use crate::listener::Connection;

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
    let _open = tracker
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
    response
}
