//! Sends one request to all other groups, for lists and totals.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use trellis_api::RawRequest;
use trellis_node::{ForwardedRequest, Groups};
use trellis_types::GroupId;

use super::link::encode_request;
use crate::auth::access::Caller;

/// How long a list waits for another group. A group that takes longer is omitted and reported in
/// `silent_groups`.
pub const GROUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a request without its body to all other groups concurrently. A group that fails or times
/// out yields `None`.
pub async fn query_other_groups<T: DeserializeOwned>(
    groups: &Groups,
    caller: &Caller,
    raw: &RawRequest,
    limit: Duration,
) -> Vec<(GroupId, Option<T>)> {
    let Some((home, table)) = groups.routing() else {
        return Vec::new();
    };
    let request = &ForwardedRequest {
        body: Bytes::new(),
        ..encode_request(caller, raw)
    };
    let others = table.groups.iter();
    let others = others.filter(|group| group.number != home && !group.addresses.is_empty());
    let queries = others.map(|group| async move {
        let result = async {
            let response = groups.forward(group.number, request.clone()).await.ok()?;
            if response.head().status != 200 {
                return None;
            }
            serde_json::from_slice(&response.body().await?).ok()
        };
        let result = timeout(limit, result).await;
        (group.number, result.ok().flatten())
    });
    join_all(queries).await
}
