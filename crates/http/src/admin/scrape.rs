//! Serves `GET /metrics`.

use std::sync::Arc;

use axum::{
    extract::State,
    http::header,
    response::{IntoResponse, Response},
};
use prometheus_client::{
    encoding::text::{encode_eof, encode_registry},
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};
use tokio::sync::Mutex;
use trellis_service::Overload;

use super::state::AdminState;

/// The content type of a scrape.
pub(crate) const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) async fn metrics(State(state): State<AdminState>) -> Response {
    let mut text = String::with_capacity(16 * 1024);
    let mut scrape_registry = Registry::with_prefix("trellis");
    // Collecting visits every tube. It runs on a blocking thread so that probes do not wait for it, and for one scrape
    // at a time.
    static SCRAPE_LOCK: Mutex<()> = Mutex::const_new(());
    let (guard, collect) = (SCRAPE_LOCK.lock().await, Arc::clone(&state.metrics));
    let collected = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        collect()
    });
    if let Ok(Some(metrics)) = collected.await {
        scrape_registry.register_collector(Box::new(metrics));
    }
    let refusals = Family::<[(&str, &str); 1], Counter>::default();
    for kind in Overload::ALL {
        refusals
            .get_or_create(&[("reason", kind.name())])
            .inc_by(kind.count());
    }
    scrape_registry.register(
        "api_overloads",
        "HTTP requests refused for lack of capacity",
        refusals,
    );
    scrape_registry.register(
        "sqs_requests",
        "SQS requests by action and error code",
        trellis_sqs::request_counts(),
    );
    // Both registries are written before the single `# EOF` marker.
    let written = state
        .registry
        .get()
        .map_or(Ok(()), |registry| encode_registry(&mut text, registry))
        .and_then(|()| encode_registry(&mut text, &scrape_registry))
        .and_then(|()| encode_eof(&mut text));
    if let Err(error) = written {
        tracing::error!(%error, "cannot encode metrics");
    }
    ([(header::CONTENT_TYPE, OPENMETRICS)], text).into_response()
}
