//! Health probes for Kubernetes and load balancers.

use axum::{
    Json,
    extract::{Query, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use serde_json::{Value, json};
use trellis_node::cluster::{CHECKS, Check, Health};

use super::state::AdminState;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ProbeQuery {
    /// Comma-separated names of checks to ignore.
    exclude: String,
}

/// Fails if the process should be restarted. It never depends on the leader, peers or disk space.
pub(crate) async fn livez(State(state): State<AdminState>) -> Response {
    match state.cluster().map(|cluster| cluster.health()) {
        Some(health) => {
            let runtime: Vec<&Check> = health
                .checks
                .iter()
                .filter(|check| check.name == "runtime")
                .collect();
            probe_response(health.live, json!({ "checks": runtime }))
        }
        // Opening storage can take minutes. If a write to the open log hangs, the process exits by
        // itself.
        None => probe_response(true, json!({ "checks": [], "stage": stage(&state) })),
    }
}

/// Whether storage is open and the log replayed.
pub(crate) async fn startupz(State(state): State<AdminState>) -> Response {
    // A quarantined node needs an operator; restarting it would not help.
    let started = match state.cluster() {
        Some(cluster) => cluster.health().started,
        None => state.quarantine_reason().is_some(),
    };
    let stage_name = match state.cluster() {
        Some(_) if started => "started",
        _ => stage(&state),
    };
    probe_response(started, json!({ "stage": stage_name }))
}

/// Succeeds if clients should be sent to this node: all health checks pass, except those named in
/// `exclude`.
pub(crate) async fn readyz(
    State(state): State<AdminState>,
    Query(query): Query<ProbeQuery>,
) -> Response {
    let Some(health) = state.cluster().map(|cluster| cluster.health()) else {
        let checks: Vec<Check> = state
            .quarantine_reason()
            .map(|reason| Check {
                name: "quarantine",
                ok: false,
                found: format!("quarantined: {reason}"),
            })
            .into_iter()
            .collect();
        let body = json!({ "checks": checks, "stage": stage(&state) });
        return probe_response(false, with_unknown_checks(body, &query.exclude));
    };
    let body = json!({ "checks": health.checks });
    probe_response(
        is_ready(&health, &query.exclude),
        with_unknown_checks(body, &query.exclude),
    )
}

/// Reports unknown names in `exclude`, so that a misspelling is noticed.
fn with_unknown_checks(mut body: Value, exclude: &str) -> Value {
    let unknown: Vec<&str> = exclude
        .split(',')
        .filter(|name| !name.is_empty() && !CHECKS.contains(name))
        .collect();
    if !unknown.is_empty() {
        body["unknown"] = unknown.into();
        body["known"] = CHECKS.to_vec().into();
    }
    body
}

/// For load balancers: 200 if ready, 404 if draining, slow or unable to write, otherwise 503. With
/// `http-check disable-on-404`, HAProxy keeps existing connections but sends no new ones.
pub(crate) async fn lb(State(state): State<AdminState>) -> Response {
    let health = state.cluster().map(|cluster| cluster.health());
    let (status, text) = match health {
        Some(health) if health.draining => (StatusCode::NOT_FOUND, "draining"),
        Some(health) if health.is_only_slow() => (StatusCode::NOT_FOUND, "slow"),
        Some(health) if health.is_only_impaired() => (StatusCode::NOT_FOUND, "impaired"),
        Some(health) if health.ready => (StatusCode::OK, "ready"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "down"),
    };
    (status, format!("{text}\n")).into_response()
}

/// The startup stage of a process whose node has not started.
fn stage(state: &AdminState) -> &'static str {
    match state.quarantine_reason() {
        Some(_) => "quarantined",
        None => "storage is being opened",
    }
}

fn is_ready(health: &Health, exclude: &str) -> bool {
    let excluded: Vec<&str> = exclude.split(',').collect();
    health
        .checks
        .iter()
        .all(|check| check.ok || excluded.contains(&check.name))
}

fn probe_response(ok: bool, mut body: Value) -> Response {
    body["ok"] = ok.into();
    let status = if ok {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, Json(body)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(checks: &[(&'static str, bool)]) -> Health {
        let checks = checks
            .iter()
            .map(|(name, ok)| Check {
                name,
                ok: *ok,
                found: String::new(),
            })
            .collect::<Vec<_>>();
        Health {
            live: true,
            ready: checks.iter().all(|check| check.ok),
            started: true,
            draining: false,
            checks,
        }
    }

    #[test]
    fn an_excluded_check_is_ignored() {
        let health = health(&[("leader", true), ("lag", false)]);
        assert!(!is_ready(&health, ""));
        assert!(!is_ready(&health, "leader"));
        assert!(is_ready(&health, "leader,lag"));
    }
}
