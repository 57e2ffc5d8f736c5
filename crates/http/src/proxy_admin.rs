//! The admin port of `trellis proxy`.

use std::{io, net::SocketAddr, sync::Arc};

use axum::{
    Json, Router,
    http::{StatusCode, header::CONTENT_TYPE},
    routing::get,
};
use prometheus_client::{encoding::text::encode, registry::Registry};
use serde_json::json;
use trellis_limits::PortKind;
use trellis_service::AccessControl;

use crate::{
    admin::scrape::OPENMETRICS,
    listener::{bind, serve},
};

/// The connection limit, which is ample for probes and scrapers.
const CONNECTIONS_MAX: usize = 16;

/// A bound port that serves nothing until [`ProxyAdminPort::serve`].
pub struct ProxyAdminPort(std::net::TcpListener);

impl ProxyAdminPort {
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        bind(address).map(Self)
    }

    /// Serves `/livez`, `/readyz` and `/metrics`. `check` returns what it has found, as an error if
    /// the proxy is not ready. Returns only if the port fails.
    pub async fn serve<F>(
        self,
        metrics: Registry,
        check: impl Fn() -> F + Clone + Send + Sync + 'static,
    ) -> io::Result<()>
    where
        F: Future<Output = Result<String, String>> + Send,
    {
        let metrics = Arc::new(metrics);
        let scrape = move || async move {
            let mut text = String::new();
            // Writing to a string cannot fail.
            let _ = encode(&mut text, &metrics);
            ([(CONTENT_TYPE, OPENMETRICS)], text)
        };
        let readyz = move || async move {
            let (status, ok, found) = match check().await {
                Ok(found) => (StatusCode::OK, true, found),
                Err(found) => (StatusCode::SERVICE_UNAVAILABLE, false, found),
            };
            let check = json!({ "name": "nodes", "ok": ok, "found": found });
            (status, Json(json!({ "ok": ok, "checks": [check] })))
        };
        let routes = Router::new()
            .route("/livez", get(|| async { Json(json!({ "ok": true })) }))
            .route("/readyz", get(readyz))
            .route("/metrics", get(scrape));
        let listener = tokio::net::TcpListener::from_std(self.0)?;
        serve(
            listener,
            PortKind::Admin,
            CONNECTIONS_MAX,
            AccessControl::default(),
            None,
            routes,
        )
        .await
    }
}
