//! The admin routes for status, membership, leadership, snapshots, drains and rebuilds.

use std::{future::Future, time::Duration};

use axum::{
    Json,
    extract::{FromRequest, Path, Query, Request, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::json;
use tokio::{sync::Mutex, task::JoinError};
use trellis_api::{admin::Members, assessment::Assessment};
use trellis_node::cluster::{AdminError, DrainLimits};
use trellis_node::{ClusterHandle, Node};

use super::state::AdminState;

/// After this time the request fails with 504, but the change continues. Adding a member does not
/// wait for it to become a voter.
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
    /// The most seconds to wait for other nodes and for reserved jobs. If it is set, the drain runs
    /// in the background.
    wait: Option<u64>,
    /// Wait for reserved jobs even after `wait`, for up to [`DRAIN_SECONDS_MAX`].
    finish_jobs: bool,
}

/// The maximum of the drain's `wait`: one week.
const DRAIN_SECONDS_MAX: u64 = 7 * 24 * 3600;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RemovalQuery {
    /// Remove the member even if only two voters remain.
    force: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StatusQuery {
    /// Test the voters' disks, files and connections for the assessment.
    probe: bool,
}

/// Tests the voters for one client at a time. Anyone who may read the status can ask for this, and
/// many such requests must not crowd out the assessments that a drain is waiting for.
async fn probe(node: &Node) -> Assessment {
    static TURN: Mutex<()> = Mutex::const_new(());
    let _turn = TURN.lock().await;
    node.cluster().assess().await
}

pub(crate) async fn status(
    State(state): State<AdminState>,
    Query(query): Query<StatusQuery>,
) -> Response {
    match state.node.get() {
        Some(node) => {
            let mut status = json!(node.cluster().status());
            if query.probe {
                status["assessment"] = json!(probe(node).await);
            }
            if let Some((group, _)) = node.groups().routing() {
                status["group"] = json!(group);
                status["unreachable_groups"] = json!(node.groups().unreachable());
            }
            Json(status).into_response()
        }
        None => match state.quarantine_reason() {
            Some(reason) => {
                let status = json!({
                    "name": state.name,
                    "stage": "quarantined",
                    "ready": false,
                    "not_ready": [format!("quarantined: {reason}")],
                    "quarantined": reason,
                });
                Json(status).into_response()
            }
            None => not_started_response(&state),
        },
    }
}

pub(crate) async fn list_members(State(state): State<AdminState>) -> Response {
    match state.cluster() {
        Some(cluster) => {
            let members = cluster.status().members;
            // `json!` sorts the keys, so a member's fields have the same order as in `/v1/status`.
            Json(json!(Members { members })).into_response()
        }
        None => not_started_response(&state),
    }
}

/// A JSON body whose rejection has this port's error format.
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        match Json::from_request(request, state).await {
            Ok(Json(body)) => Ok(Self(body)),
            Err(rejection) => Err(error_response(
                rejection.status(),
                &rejection.body_text(),
                false,
            )),
        }
    }
}

pub(crate) async fn add_member(
    State(state): State<AdminState>,
    JsonBody(body): JsonBody<NewMember>,
) -> Response {
    run_change(&state, |cluster| async move {
        cluster.add_member(&body.address).await
    })
    .await
}

pub(crate) async fn trust(
    State(state): State<AdminState>,
    JsonBody(body): JsonBody<NewMember>,
) -> Response {
    run_change(&state, |cluster| async move {
        cluster.trust(&body.address).await
    })
    .await
}

pub(crate) async fn remove_member(
    State(state): State<AdminState>,
    Path(member): Path<String>,
    Query(query): Query<RemovalQuery>,
) -> Response {
    run_change(&state, |cluster| async move {
        cluster.remove_member(&member, query.force).await
    })
    .await
}

pub(crate) async fn transfer_leader(
    State(state): State<AdminState>,
    JsonBody(body): JsonBody<Transfer>,
) -> Response {
    run_change(&state, |cluster| async move {
        cluster.transfer_leader(body.to.as_deref()).await
    })
    .await
}

pub(crate) async fn finish_upgrade(State(state): State<AdminState>) -> Response {
    run_change(
        &state,
        |cluster| async move { cluster.finish_upgrade().await },
    )
    .await
}

pub(crate) async fn snapshot(
    State(state): State<AdminState>,
    Query(query): Query<SnapshotQuery>,
) -> Response {
    run_change(&state, |cluster| async move {
        if query.wait {
            cluster.snapshot_and_wait().await
        } else {
            cluster.trigger_snapshot().await
        }
    })
    .await
}

pub(crate) async fn unbind(State(state): State<AdminState>) -> Response {
    run_change(&state, |cluster| async move { cluster.unbind().await }).await
}

pub(crate) async fn drain(
    State(state): State<AdminState>,
    Query(query): Query<DrainQuery>,
) -> Response {
    if let Some(seconds) = query.wait {
        let limit = Duration::from_secs(seconds.min(DRAIN_SECONDS_MAX));
        let limits = DrainLimits {
            majority: limit,
            jobs: if query.finish_jobs {
                Duration::from_secs(DRAIN_SECONDS_MAX)
            } else {
                limit
            },
        };
        let finish_jobs = query.finish_jobs;
        return run_change(&state, |cluster| async move {
            if let Some(running) = cluster.start_drain(limits)
                && finish_jobs
                && running < limits.jobs
            {
                return Err(AdminError::permanent(format!(
                    "another drain is running, which waits for jobs for only {} s, so a job may run again; \
                     to wait for that drain anyway, run `trellis drain --wait`",
                    running.as_secs()
                )));
            }
            Ok("the node is draining; `drain` in `trellis status` shows the progress".to_owned())
        })
        .await;
    }
    let drained = state.actions.drain();
    run_change(&state, |_| async move {
        drained.await;
        Ok("drained: this node no longer serves clients and can be stopped".to_owned())
    })
    .await
}

pub(crate) async fn rebuild(State(state): State<AdminState>) -> Response {
    match state.runtime.spawn(state.actions.rebuild()).await {
        Ok(Ok(summary)) => Json(json!({ "done": summary })).into_response(),
        Ok(Err(reason)) => error_response(StatusCode::CONFLICT, &reason, false),
        Err(error) => task_failed_response(&error),
    }
}

/// Runs a change of the cluster on the main runtime and converts its result to a response.
pub(crate) async fn run_change<F>(
    state: &AdminState,
    operation: impl FnOnce(ClusterHandle) -> F,
) -> Response
where
    F: Future<Output = Result<String, AdminError>> + Send + 'static,
{
    run_node_change(state, |node| operation(node.cluster().clone())).await
}

/// Like [`run_change`], for an operation that needs the whole node.
pub(crate) async fn run_node_change<F>(
    state: &AdminState,
    operation: impl FnOnce(Node) -> F,
) -> Response
where
    F: Future<Output = Result<String, AdminError>> + Send + 'static,
{
    let Some(node) = state.node.get() else {
        return not_started_response(state);
    };
    let task = state.runtime.spawn(operation(node.clone()));
    match tokio::time::timeout(CHANGE_TIMEOUT, task).await {
        Ok(Ok(Ok(summary))) => Json(json!({ "done": summary })).into_response(),
        Ok(Ok(Err(refusal))) => {
            let status = if refusal.retryable {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::CONFLICT
            };
            error_response(status, &refusal.reason, refusal.retryable)
        }
        Ok(Err(error)) => task_failed_response(&error),
        Err(_) => error_response(
            StatusCode::GATEWAY_TIMEOUT,
            "the operation is still running after one minute; `trellis status` shows the progress",
            true,
        ),
    }
}

/// The response for a task that did not finish because the main runtime shut down or the task
/// panicked.
pub(crate) fn task_failed_response(error: &JoinError) -> Response {
    if error.is_cancelled() {
        return error_response(
            StatusCode::SERVICE_UNAVAILABLE,
            "the node is stopping",
            true,
        );
    }
    error_response(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string(), false)
}

/// The response for a request that needs the node while it is starting or quarantined.
pub(crate) fn not_started_response(state: &AdminState) -> Response {
    match state.quarantine_reason() {
        Some(reason) => error_response(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("the node is quarantined: {reason}"),
            false,
        ),
        None => error_response(
            StatusCode::SERVICE_UNAVAILABLE,
            "the node is starting: opening storage",
            true,
        ),
    }
}

/// An error in this port's format. The JSON field `again` tells the client whether a retry may
/// succeed.
pub(crate) fn error_response(status: StatusCode, error: &str, retryable: bool) -> Response {
    (status, Json(json!({ "error": error, "again": retryable }))).into_response()
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_task_reports_the_shutdown() {
        let task = tokio::spawn(pending::<()>());
        task.abort();
        let error = task.await.expect_err("the task was aborted");
        let response = task_failed_response(&error);
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        let body = axum::body::to_bytes(response.into_body(), 1_000).await;
        let body = String::from_utf8_lossy(&body.expect("a body")).into_owned();
        assert!(body.contains("the node is stopping"), "{body}");
    }
}
