//! The list of tubes. Unlike the API's list, it works without a quorum.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{Query, RawQuery, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use trellis_api::RawRequest;
use trellis_node::Node;
use trellis_service::{Caller, GROUP_TIMEOUT, query_other_groups};
use trellis_service::{
    QueueFilter, QueueOrder, QueuePage, RecentTotals, TubeScope, add_statuses, list_page,
};
use trellis_types::GroupId;

use super::state::AdminState;

/// The default and maximum page size.
const LIMIT_MAX: usize = 100;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ListQuery {
    /// Only tubes whose name starts with this prefix.
    prefix: String,
    /// `name`, `backlog` or `oldest`.
    sort: Option<String>,
    /// The `next` value of the previous page.
    cursor: String,
    limit: Option<usize>,
}

/// A page of the tubes of all groups.
#[derive(Debug, Serialize)]
struct Page {
    #[serde(flatten)]
    page: QueuePage,
    /// Groups that did not respond.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    silent_groups: Vec<GroupId>,
}

/// Serves `GET /v1/queues`.
pub(crate) async fn queues(
    State(state): State<AdminState>,
    Extension(recent_totals): Extension<Arc<RecentTotals>>,
    RawQuery(query): RawQuery,
    Query(params): Query<ListQuery>,
) -> Response {
    let order = match params.sort.as_deref() {
        None | Some("name") => QueueOrder::Name,
        Some("backlog") => QueueOrder::Backlog,
        Some("oldest") => QueueOrder::Oldest,
        Some(other) => {
            let error = format!("invalid sort {other:?}; expected name, backlog or oldest");
            return (StatusCode::BAD_REQUEST, Json(json!({ "error": error }))).into_response();
        }
    };
    let Some(node) = state.node.get().cloned() else {
        let error = "the node is starting or quarantined";
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            Json(json!({ "error": error })),
        )
            .into_response();
    };
    let limit = params.limit.unwrap_or(LIMIT_MAX).clamp(1, LIMIT_MAX);
    let forwarded = peer_request(&query.unwrap_or_default(), limit);
    let listing = state
        .runtime
        .spawn(list(node, recent_totals, params, order, limit, forwarded));
    match listing.await {
        Ok(Some(page)) => Json(page).into_response(),
        Ok(None) | Err(_) => {
            let error = json!({ "error": "the node is stopping or installing a snapshot" });
            (StatusCode::SERVICE_UNAVAILABLE, Json(error)).into_response()
        }
    }
}

/// Builds the equivalent request for the API of other groups. It replaces `limit` with the clamped
/// value, because the API refuses one above the maximum.
fn peer_request(query: &str, limit: usize) -> RawRequest {
    let parts = query.split('&').filter(|part| !part.starts_with("limit="));
    let parts = parts.filter(|part| !part.is_empty());
    let limit = format!("limit={limit}");
    let query: Vec<&str> = parts.chain([&*limit]).collect();
    RawRequest::get(format!("/v1/queues?{}", query.join("&")))
}

async fn list(
    node: Node,
    recent_totals: Arc<RecentTotals>,
    params: ListQuery,
    order: QueueOrder,
    limit: usize,
    others: RawRequest,
) -> Option<Page> {
    let local_page = async {
        let data_plane = node.data_plane();
        let (unused, census) =
            tokio::join!(data_plane.unused_tubes(None), data_plane.count_workers());
        let node = node.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let scope = TubeScope {
                visible: None,
                unused: &unused,
            };
            let filter = QueueFilter {
                prefix: &params.prefix,
                after: &params.cursor,
                scope,
                retain: None,
            };
            let totals = recent_totals.of_page(&node, &Caller::node(), scope, &params.cursor);
            let mut page = list_page(&node, filter, order, limit, totals);
            add_statuses(&node, &census, &Caller::node(), &mut page.queues);
            page
        });
        reading.await
    };
    let caller = Caller::node();
    let others = query_other_groups(node.groups(), &caller, &others, GROUP_TIMEOUT);
    let (local_page, others) = tokio::join!(local_page, others);
    let mut page = local_page.ok()?;
    // The page is empty while a snapshot is being installed.
    node.cluster().with_machine(|_| ())?;
    let mut silent_groups = Vec::new();
    for (group, response) in others {
        match response {
            Some(other) => page.merge(other, order, limit),
            None => silent_groups.push(group),
        }
    }
    // This route needs no token, so it must not quote message keys and error texts.
    for queue in &mut page.queues {
        queue.last_failure = None;
        if let Some(status) = &mut queue.status {
            status.detail.clear();
            status.flooding_key = None;
        }
    }
    Some(Page {
        page,
        silent_groups,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forwarded_query_has_a_valid_limit() {
        let target = |query| peer_request(query, 100).target;
        assert_eq!(target(""), "/v1/queues?limit=100");
        assert_eq!(
            target("sort=oldest&limit=5000&prefix=a%26b"),
            "/v1/queues?sort=oldest&prefix=a%26b&limit=100"
        );
    }
}
