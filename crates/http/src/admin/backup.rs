//! Downloads of backups.

use std::convert::Infallible;

use axum::{
    Json,
    body::{Body, Bytes},
    extract::{Query, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use futures::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::json;
use trellis_node::{BackupRequest, Node};
use trellis_types::GroupId;

use super::{
    actions::{error_response, run_node_change, task_failed_response},
    state::AdminState,
};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BackupQuery {
    /// Allow a backup without a quorum. It may lack acknowledged writes.
    stale: bool,
    /// The shard. Default: this node's.
    group: Option<u16>,
    /// A tube name, or a prefix followed by `*`. Default: all tubes.
    tubes: String,
}

impl BackupQuery {
    /// Returns the node and the requested group, if that is not the node's own.
    fn other_group(&self, state: &AdminState) -> Option<(Node, GroupId)> {
        let (node, group) = (state.node.get()?, GroupId(self.group?));
        let own = node.groups().routing().map(|(own, _)| own);
        (group != own.unwrap_or_default()).then(|| (node.clone(), group))
    }
}

pub(crate) async fn download(
    State(state): State<AdminState>,
    Query(query): Query<BackupQuery>,
) -> Response {
    let (other_group, backups) = (query.other_group(&state), state.backups.clone());
    let request = BackupRequest {
        stale: query.stale,
        tubes: query.tubes,
    };
    let start = async move {
        match other_group {
            Some((node, group)) => node.groups().backup_of(group, request).await,
            None => {
                let mut chunks = backups.start(request).await?;
                let chunks = stream::poll_fn(move |context| chunks.poll_recv(context));
                Ok(chunks.map(Bytes::from).boxed())
            }
        }
    };
    let chunks = match state.runtime.spawn(start).await {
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
    let content_type = [(header::CONTENT_TYPE, "application/zstd")];
    let body = Body::from_stream(chunks.map(Ok::<_, Infallible>));
    (content_type, body).into_response()
}

pub(crate) async fn record_stored(
    State(state): State<AdminState>,
    Query(query): Query<BackupQuery>,
) -> Response {
    if let Some((_, group)) = query.other_group(&state) {
        let record = |node: Node| async move {
            node.groups().record_backup_of(group).await?;
            Ok("noted".to_owned())
        };
        return run_node_change(&state, record).await;
    }
    state.backups.record_stored();
    Json(json!({ "done": "noted" })).into_response()
}
