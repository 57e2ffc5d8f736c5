//! Operations on groups (shards).

use axum::{
    Json,
    extract::{Path, State},
    response::{IntoResponse, Response},
};
use serde::Deserialize;

use super::{
    actions::{JsonBody, not_started_response, run_node_change},
    state::AdminState,
};

/// A cluster to add as a group.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewGroup {
    /// The peer address of one of its nodes, host:port.
    address: String,
}

/// A cluster to replace a group with.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Replacement {
    /// The peer address of one of its nodes, host:port.
    address: String,
    /// It is a new, empty cluster instead of a copy of the group.
    #[serde(default)]
    empty: bool,
    /// Proceeds even if it is unknown whether the current group is still serving.
    #[serde(default)]
    force: bool,
}

/// Assigns tubes to groups.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Placement {
    /// A tube name, or a prefix followed by `*`.
    pattern: String,
    /// An empty list removes the pattern.
    groups: Vec<u16>,
    /// How long to wait for the tubes to become empty.
    #[serde(default)]
    wait_s: u32,
    /// Assigns a stranded tube even if it is not empty in its current owner.
    #[serde(default)]
    force: bool,
}

pub(crate) async fn list(State(state): State<AdminState>) -> Response {
    match state.node.get() {
        Some(node) => Json(node.groups().overview()).into_response(),
        None => not_started_response(&state),
    }
}

pub(crate) async fn add(
    State(state): State<AdminState>,
    JsonBody(body): JsonBody<NewGroup>,
) -> Response {
    run_node_change(&state, |node| async move {
        node.groups().add_group(&body.address).await
    })
    .await
}

pub(crate) async fn replace(
    State(state): State<AdminState>,
    Path(group): Path<u16>,
    JsonBody(body): JsonBody<Replacement>,
) -> Response {
    run_node_change(&state, |node| async move {
        node.groups()
            .replace_group(group, &body.address, body.empty, body.force)
            .await
    })
    .await
}

pub(crate) async fn remove(State(state): State<AdminState>, Path(group): Path<u16>) -> Response {
    run_node_change(&state, |node| async move {
        node.groups().remove_group(group).await
    })
    .await
}

pub(crate) async fn place_tubes(
    State(state): State<AdminState>,
    JsonBody(body): JsonBody<Placement>,
) -> Response {
    run_node_change(&state, |node| async move {
        node.groups()
            .place(&body.pattern, &body.groups, body.wait_s, body.force)
            .await
    })
    .await
}
