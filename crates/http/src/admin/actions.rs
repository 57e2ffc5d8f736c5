//! Status and operations on members.

use std::{future::Future, time::Duration};

use axum::{
    Json,
    extract::{FromRequest, Path, Query, Request, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::json;
use tokio::task::JoinError;
use trellis_node::Members;
use trellis_node::membership::Refused;

use super::view::View;

/// After this time the request fails, but the change continues. Adding a member does not wait for it to become a voter.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewMember {
    /// The peer address, as host:port.
    address: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Transfer {
    /// The name or ID of the new leader. Default: any voter.
    to: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SnapshotQuery {
    /// Respond only when the snapshot is written.
    wait: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DrainQuery {
    /// Seconds to wait for other nodes and for reserved jobs. With this, the drain runs in the background.
    wait: Option<u64>,
}

/// One week.
const DRAIN_SECONDS_MAX: u64 = 7 * 24 * 3600;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RemovalQuery {
    /// Remove the member even if only two voters remain.
    force: bool,
}

pub(crate) async fn status(State(view): State<View>) -> Response {
    match view.members.get() {
        Some(members) => Json(members.status()).into_response(),
        None => match view.quarantine_reason() {
            Some(why) => {
                let status = json!({
                    "name": view.name,
                    "stage": "quarantined",
                    "ready": false,
                    "not_ready": [format!("quarantined: {why}")],
                    "quarantined": why,
                });
                Json(status).into_response()
            }
            None => starting(&view),
        },
    }
}

pub(crate) async fn members(State(view): State<View>) -> Response {
    match view.members.get() {
        Some(members) => Json(json!({ "members": members.status().members })).into_response(),
        None => starting(&view),
    }
}

/// A JSON body whose rejection has this port's error format.
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        match Json::from_request(request, state).await {
            Ok(Json(body)) => Ok(Self(body)),
            Err(why) => Err(error_response(why.status(), &why.body_text(), false)),
        }
    }
}

pub(crate) async fn add(State(view): State<View>, JsonBody(new): JsonBody<NewMember>) -> Response {
    change(
        &view,
        |members| async move { members.add(&new.address).await },
    )
    .await
}

pub(crate) async fn remove(
    State(view): State<View>,
    Path(member): Path<String>,
    Query(query): Query<RemovalQuery>,
) -> Response {
    change(&view, |members| async move {
        members.remove(&member, query.force).await
    })
    .await
}

pub(crate) async fn transfer_leader(
    State(view): State<View>,
    JsonBody(body): JsonBody<Transfer>,
) -> Response {
    change(&view, |members| async move {
        members.transfer_leader(body.to.as_deref()).await
    })
    .await
}

pub(crate) async fn finish_upgrade(State(view): State<View>) -> Response {
    change(
        &view,
        |members| async move { members.finish_upgrade().await },
    )
    .await
}

pub(crate) async fn snapshot(
    State(view): State<View>,
    Query(query): Query<SnapshotQuery>,
) -> Response {
    change(&view, |members| async move {
        if query.wait {
            members.snapshot_written().await
        } else {
            members.snapshot().await
        }
    })
    .await
}

pub(crate) async fn unbind(State(view): State<View>) -> Response {
    change(&view, |members| async move { members.unbind().await }).await
}

pub(crate) async fn drain(State(view): State<View>, Query(query): Query<DrainQuery>) -> Response {
    if let Some(seconds) = query.wait {
        let limit = Duration::from_secs(seconds.min(DRAIN_SECONDS_MAX));
        return change(&view, |members| async move {
            // The drain must continue if the client disconnects.
            tokio::spawn(async move { members.drain_waiting(limit).await });
            Ok("the node is draining; `drain` in `trellis status` shows the progress".to_owned())
        })
        .await;
    }
    let drained = view.actions.drain();
    change(&view, |_| async move {
        drained.await;
        Ok("drained: this node no longer serves clients and can be stopped".to_owned())
    })
    .await
}

pub(crate) async fn rebuild(State(view): State<View>) -> Response {
    match view.runtime.spawn(view.actions.rebuild()).await {
        Ok(Ok(done)) => Json(json!({ "done": done })).into_response(),
        Ok(Err(why)) => error_response(StatusCode::CONFLICT, &why, false),
        Err(error) => task_failed(&error),
    }
}

/// Runs a change on the main runtime and reports its result.
pub(crate) async fn change<F>(view: &View, act: impl FnOnce(Members) -> F) -> Response
where
    F: Future<Output = Result<String, Refused>> + Send + 'static,
{
    let Some(members) = view.members.get() else {
        return starting(view);
    };
    let acting = view.runtime.spawn(act(members.clone()));
    match tokio::time::timeout(CHANGE_TIMEOUT, acting).await {
        Ok(Ok(Ok(done))) => Json(json!({ "done": done })).into_response(),
        Ok(Ok(Err(refused))) => {
            let status = if refused.again {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::CONFLICT
            };
            error_response(status, &refused.why, refused.again)
        }
        Ok(Err(error)) => task_failed(&error),
        Err(_) => error_response(
            StatusCode::GATEWAY_TIMEOUT,
            "the drain is still running after one minute; `trellis status` shows the progress",
            true,
        ),
    }
}

/// The main runtime shut down, or the task panicked.
pub(crate) fn task_failed(error: &JoinError) -> Response {
    if error.is_cancelled() {
        return error_response(
            StatusCode::SERVICE_UNAVAILABLE,
            "the node is stopping",
            true,
        );
    }
    error_response(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string(), false)
}

pub(crate) fn starting(view: &View) -> Response {
    match view.quarantine_reason() {
        Some(why) => error_response(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("the node is quarantined: {why}"),
            false,
        ),
        None => error_response(
            StatusCode::SERVICE_UNAVAILABLE,
            "the node is starting: opening storage",
            true,
        ),
    }
}

/// An error of this port. `again` tells the client whether to retry.
pub(crate) fn error_response(status: StatusCode, error: &str, again: bool) -> Response {
    (status, Json(json!({ "error": error, "again": again }))).into_response()
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_task_reports_the_shutdown() {
        let task = tokio::spawn(pending::<()>());
        task.abort();
        let cut_off = task.await.expect_err("it was aborted");
        let answer = task_failed(&cut_off);
        assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
        let body = axum::body::to_bytes(answer.into_body(), 1_000).await;
        let body = String::from_utf8_lossy(&body.expect("a body")).into_owned();
        assert!(body.contains("the node is stopping"), "{body}");
    }
}
