//! `GET /metrics`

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

use super::view::View;

pub(crate) async fn metrics(State(view): State<View>) -> Response {
    let mut text = String::with_capacity(16 * 1024);
    let mut gathered = Registry::with_prefix("trellis");
    // Collecting visits every tube. Probes must not wait for that, and scrapes take turns.
    static TURN: Mutex<()> = Mutex::const_new(());
    let (turn, collect) = (TURN.lock().await, Arc::clone(&view.metrics));
    let collected = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        collect()
    });
    if let Ok(Some(metrics)) = collected.await {
        gathered.register_collector(Box::new(metrics));
    }
    let refusals = Family::<[(&str, &str); 1], Counter>::default();
    for kind in Overload::ALL {
        refusals
            .get_or_create(&[("reason", kind.name())])
            .inc_by(kind.count());
    }
    gathered.register(
        "api_overloads",
        "HTTP requests refused for lack of capacity",
        refusals,
    );
    gathered.register(
        "sqs_requests",
        "SQS requests by action and error code",
        trellis_sqs::request_counts(),
    );
    // Several registries share one end marker.
    let written = view
        .registry
        .get()
        .map_or(Ok(()), |registry| encode_registry(&mut text, registry))
        .and_then(|()| encode_registry(&mut text, &gathered))
        .and_then(|()| encode_eof(&mut text));
    if let Err(error) = written {
        tracing::error!(%error, "cannot encode metrics");
    }
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], text).into_response()
}
