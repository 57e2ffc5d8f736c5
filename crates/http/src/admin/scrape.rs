//! `GET /metrics`

use axum::{
    extract::State,
    http::header,
    response::{IntoResponse, Response},
};
use prometheus_client::{
    encoding::text::{encode_eof, encode_registry},
    registry::Registry,
};

use super::view::View;

pub(crate) async fn metrics(State(view): State<View>) -> Response {
    let mut text = String::with_capacity(16 * 1024);
    let mut gathered = Registry::with_prefix("trellis");
    if let Some(metrics) = (view.metrics)() {
        gathered.register_collector(Box::new(metrics));
    }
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
