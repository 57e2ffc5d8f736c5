//! Sends one request to all other groups, for lists and totals.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use trellis_api::{Problem, RawRequest};
use trellis_node::{ForwardedRequest, Groups};
use trellis_types::GroupId;

use super::link::encode_request;
use crate::{
    auth::access::Caller,
    budget::{Budget, PAGE_BYTES, Permit},
    local::{LocalQueues, RESPONSE_WAIT},
    overload::Overload,
};

/// How long a list waits for another group. A group that takes longer is omitted and reported in
/// `silent_groups`.
pub const GROUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The response of each other group, or `None` if it has failed or timed out.
type GroupResponses<T> = Vec<(GroupId, Option<T>)>;

/// Sends a request without its body to all other groups concurrently.
pub async fn query_other_groups<T: DeserializeOwned>(
    groups: &Groups,
    caller: &Caller,
    raw: &RawRequest,
    limit: Duration,
) -> GroupResponses<T> {
    query_up_to(groups, caller, raw, limit, usize::MAX).await.0
}

/// As [`query_other_groups`], for lists that can take megabytes. Large ones come with a permit,
/// which the caller must keep for as long as the lists. Does nothing for a forwarded request.
pub async fn query_other_lists<T: DeserializeOwned>(
    local: &LocalQueues,
    caller: &Caller,
    raw: &RawRequest,
) -> Result<(GroupResponses<T>, Option<Permit>), Problem> {
    if caller.is_forwarded() {
        return Ok((Vec::new(), None));
    }
    let groups = local.node()?.groups();
    let query =
        move |bytes_max: usize| query_up_to::<T>(groups, caller, raw, GROUP_TIMEOUT, bytes_max);
    query_within_budget(local.remote_list_budget(), query).await
}

/// Reads small responses at once, because the limit on concurrent reads covers them. For large
/// ones, it reserves memory and asks again. Waiting with unread responses instead would block the
/// other groups' memory, and make them look silent.
async fn query_within_budget<R, F: Future<Output = (R, usize)>>(
    budget: &Budget,
    query: impl Fn(usize) -> F,
) -> Result<(R, Option<Permit>), Problem> {
    let (responses, skipped_bytes) = query(PAGE_BYTES).await;
    if skipped_bytes == 0 {
        return Ok((responses, None));
    }
    drop(responses);
    let owner = "the lists of other shards";
    let permit = budget.reserve(owner, skipped_bytes, RESPONSE_WAIT).await;
    let permit = permit.ok_or_else(|| Overload::Responses.refuse(&owner))?;
    let (responses, _) = query(usize::MAX).await;
    Ok((responses, Some(permit)))
}

/// Skips the responses that exceed `bytes_max`, and also returns their total size.
async fn query_up_to<T: DeserializeOwned>(
    groups: &Groups,
    caller: &Caller,
    raw: &RawRequest,
    limit: Duration,
    bytes_max: usize,
) -> (GroupResponses<T>, usize) {
    let Some((home, table)) = groups.routing() else {
        return (Vec::new(), 0);
    };
    let request = &ForwardedRequest {
        body: Bytes::new(),
        ..encode_request(caller, raw)
    };
    let skipped_bytes = &AtomicUsize::new(0);
    let others = table.groups.iter();
    let others = others.filter(|group| group.number != home && !group.addresses.is_empty());
    let queries = others.map(|group| async move {
        let result = async {
            let response = groups.forward(group.number, request.clone()).await.ok()?;
            if response.head().status != 200 {
                return None;
            }
            let bytes = usize::try_from(response.head().body_bytes).ok()?;
            if bytes > bytes_max {
                skipped_bytes.fetch_add(bytes, Ordering::Relaxed);
                return None;
            }
            serde_json::from_slice(&response.body().await?).ok()
        };
        let result = timeout(limit, result).await;
        (group.number, result.ok().flatten())
    });
    let responses: GroupResponses<T> = join_all(queries).await;
    (responses, skipped_bytes.load(Ordering::Relaxed))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures::FutureExt as _;

    use super::*;

    async fn read_list(budget: &Budget, bytes: usize) -> Option<Permit> {
        let query = |bytes_max: usize| {
            let is_read = bytes <= bytes_max;
            ready((is_read, if is_read { 0 } else { bytes }))
        };
        let (is_read, permit) = query_within_budget(budget, query).await.expect("memory");
        assert!(is_read);
        permit
    }

    #[tokio::test]
    async fn large_lists_take_turns_and_small_ones_do_not_wait() {
        let budget = Budget::with_shares(3 * PAGE_BYTES, 1);
        let first = read_list(&budget, 2 * PAGE_BYTES).await;
        let mut second = Box::pin(read_list(&budget, 2 * PAGE_BYTES));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(read_list(&budget, PAGE_BYTES).await.is_none());
        drop(first);
        assert!(second.await.is_some());
    }
}
