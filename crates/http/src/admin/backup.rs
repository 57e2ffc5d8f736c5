//! Downloads of backups.

use std::convert::Infallible;

use axum::{
    Json,
    body::{Body, Bytes},
    extract::{Query, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use futures::stream;
use serde::Deserialize;
use serde_json::json;

use super::{
    actions::{error_response, task_failed_response},
    state::AdminState,
};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BackupQuery {
    /// Allow a backup without a quorum. It may lack acknowledged writes.
    stale: bool,
}

pub(crate) async fn download(
    State(state): State<AdminState>,
    Query(query): Query<BackupQuery>,
) -> Response {
    let mut chunks = match state.runtime.spawn(state.backups.start(query.stale)).await {
        Ok(Ok(chunks)) => chunks,
        Ok(Err(refusal)) => {
            return error_response(
                StatusCode::SERVICE_UNAVAILABLE,
                &refusal.reason,
                refusal.retryable,
            );
        }
        Err(error) => return task_failed_response(&error),
    };
    let body = stream::poll_fn(move |context| chunks.poll_recv(context));
    let body = futures::StreamExt::map(body, |chunk| Ok::<_, Infallible>(Bytes::from(chunk)));
    let content_type = [(header::CONTENT_TYPE, "application/zstd")];
    (content_type, Body::from_stream(body)).into_response()
}

pub(crate) async fn record_stored(State(state): State<AdminState>) -> Response {
    state.backups.record_stored();
    Json(json!({ "done": "noted" })).into_response()
}
