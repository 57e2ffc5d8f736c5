//! The frontend for clients of Adf.QueueServer, another queue server
//! (docs/reference/compatibility.md#adfqueueserver-clients). It has its own port and speaks
//! WebSocket and HTTP.
//!
//! An Adf queue has a left end (the front) and a right end (the back). A client pushes to either
//! end and pulls from the left. Each pull has a request ID that the client chooses. With that ID
//! the client *settles* the message: `delete` acknowledges it, and `lcancel` and `rcancel` return
//! it to the left or right end.
//!
//! Adf queues are ordinary managed queues, shared with the other protocols. This frontend serves
//! only the queues of the node's own group.

mod actions;
mod frames;
mod http;
mod pulls;
mod socket;
mod state;

use std::{
    io,
    sync::{Arc, OnceLock},
};

use axum::{
    Extension, Router,
    extract::Request,
    http::StatusCode,
    middleware::{self, Next},
    response::Response,
    routing::get,
};
use trellis_api::tokens::Access;
use trellis_node::Node;
use trellis_service::{Authenticator, Caller, Permission, QueueService};
use trellis_wire::adf::Encoding;

use crate::api::{
    admission::{Admission, admit, refuse_unread},
    port::ApiPort,
    settings::ApiSettings,
    stop::{RequestTracker, track_request},
};
pub use state::AdfSettings;
use state::AdfState;

impl ApiPort {
    /// Serves the Adf protocol on this port, instead of the HTTP API, until the process ends.
    pub async fn run_adf(
        self,
        node: Arc<OnceLock<Node>>,
        settings: ApiSettings,
        adf: AdfSettings,
    ) -> io::Result<()> {
        // Adf's actions also take GET.
        let tracker = RequestTracker {
            node: Arc::clone(&node),
            is_read: |_| false,
        };
        let local = QueueService::new(node, Arc::clone(&settings.push), None, settings.capacity)
            .local()
            .clone();
        let authenticator = Authenticator::new(local.clone(), settings.access.clone());
        let adf = AdfState {
            admission: Admission::new(local.clone(), authenticator, &settings),
            local,
            settings: adf,
            waiting_ids: Arc::default(),
            last_sweep: Arc::default(),
        };
        let routes = routes(adf).layer(middleware::from_fn_with_state(tracker, track_request));
        self.serve(routes, settings.capacity.connections, settings.access)
            .await
    }
}

fn routes(adf: AdfState) -> Router {
    Router::new()
        .route(
            "/queue/json",
            get(|client, caller, adf, upgrade| socket::open(Encoding::Json, client, caller, adf, upgrade)),
        )
        .route(
            "/queue/bin",
            get(|client, caller, adf, upgrade| socket::open(Encoding::Binary, client, caller, adf, upgrade)),
        )
        .route("/queue/{action}", get(http::serve_action).post(http::serve_action))
        .fallback(|| async {
            let help = "not found; use /queue/json or /queue/bin for WebSockets, and /queue/ACTION.json or \
                 /queue/ACTION.bin for HTTP\n";
            (StatusCode::NOT_FOUND, help)
        })
        .layer(middleware::from_fn(require_all_queues))
        .layer(middleware::from_fn_with_state(adf.admission.clone(), admit))
        .with_state(adf)
}

/// Middleware that requires `admin` on all queues, because the Adf handlers do not check
/// permissions themselves. The Adf port gives ordinary clients full access, so in practice this
/// refuses only Trellis's own webhook requests, if a webhook URL points at this port.
async fn require_all_queues(
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    match caller.check(Permission::Queue(Access::Admin, "*")) {
        Ok(()) => next.run(request).await,
        Err(denied) => refuse_unread(denied.into(), request.headers()),
    }
}
