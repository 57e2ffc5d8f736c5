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
    actions::{error_response, task_failed},
    view::View,
};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BackupQuery {
    /// Allow a backup without a quorum.
    stale: bool,
}

pub(crate) async fn read(State(view): State<View>, Query(query): Query<BackupQuery>) -> Response {
    let mut chunks = match view.runtime.spawn(view.backups.begin(query.stale)).await {
        Ok(Ok(chunks)) => chunks,
        Ok(Err(refused)) => {
            return error_response(StatusCode::SERVICE_UNAVAILABLE, &refused.why, refused.again);
        }
        Err(error) => return task_failed(&error),
    };
    let body = stream::poll_fn(move |context| chunks.poll_recv(context));
    let body = futures::StreamExt::map(body, |chunk| Ok::<_, Infallible>(Bytes::from(chunk)));
    let kind = [(header::CONTENT_TYPE, "application/zstd")];
    (kind, Body::from_stream(body)).into_response()
}

pub(crate) async fn kept(State(view): State<View>) -> Response {
    view.backups.kept();
    Json(json!({ "done": "noted" })).into_response()
}
