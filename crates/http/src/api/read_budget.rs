//! Bounds the memory of reads: how many run at once, and the size of the results that clients have
//! not received yet.

use std::{net::IpAddr, time::Duration};

use axum::http::Method;
use trellis_api::{
    QueryParams as _, RawRequest, RawResponse, history::SearchQuery, routes::OperationId,
};
use trellis_service::{Budget, Capacity, Overload, UNBUDGETED_BYTES};

/// How long a read waits for a slot, and then again for the memory of its result.
const BUDGET_WAIT: Duration = Duration::from_secs(10);

/// The budgets of reads. They are separate from those of sends and pulls, so that lists and
/// searches do not use up the memory of these. The body of a single message and the response of
/// another group also count against the response budget that pulls use.
pub(super) struct ReadBudget {
    /// Limits the number of concurrent reads.
    slots: Budget,
    /// Limits the bytes of results that have not been sent.
    results: Budget,
}

/// Selects the [`ReadBudget`] of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadKind {
    /// A read of one message or one queue, which must not wait behind scans.
    Lookup,
    /// Any other read.
    Scan,
}

impl ReadKind {
    /// Classifies a request, or returns `None` if it needs no read budget.
    ///
    /// `ActOnMessages` is the only request with a read budget that also changes the state. Its
    /// response is small, so the budget never refuses the response after the change has been made.
    pub(super) fn of(id: OperationId, request: &RawRequest) -> Option<Self> {
        use OperationId::{
            ActOnMessages, PreviewQueue, SearchMessages, SelectMessages, ShowMessage, ShowQueue,
            ShowStats, ShowTimeline,
        };

        let has_id = || SearchQuery::decode(request.query()).is_ok_and(|query| query.id.is_some());
        match id {
            ShowMessage | ShowQueue | ShowStats | ShowTimeline => Some(Self::Lookup),
            SearchMessages if has_id() => Some(Self::Lookup),
            SelectMessages | ActOnMessages | PreviewQueue => Some(Self::Scan),
            _ => matches!(request.method, Method::GET | Method::HEAD).then_some(Self::Scan),
        }
    }
}

impl ReadBudget {
    pub(super) fn new(capacity: Capacity) -> Self {
        Self {
            slots: Budget::new(capacity.reads()),
            results: Budget::new(capacity.share_bytes),
        }
    }

    pub(super) async fn run<F: Future<Output = RawResponse>>(
        &self,
        owner: &str,
        address: IpAddr,
        read: impl FnOnce() -> F,
    ) -> RawResponse {
        // The slot is held until the result has its memory, which bounds the number of results that
        // wait for memory.
        let Some(_slot) = self.slots.reserve(owner, 1, BUDGET_WAIT).await else {
            return Overload::Requests.refuse(&address).into();
        };
        let response = read().await;
        let bytes = response.body().len();
        if bytes <= UNBUDGETED_BYTES {
            return response;
        }
        match self.results.reserve(owner, bytes, BUDGET_WAIT).await {
            Some(permit) => response.map(|body| permit.attach(body)),
            None => Overload::Responses.refuse(&address).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use bytes::Bytes;
    use futures::{future::join_all, poll};

    use super::*;

    #[tokio::test]
    async fn unread_results_stop_the_reads_of_their_client_only() {
        let capacity = Capacity::for_memory(256 << 20);
        let (budget, address) = (ReadBudget::new(capacity), IpAddr::from([127, 0, 0, 1]));
        let (body, started) = (Bytes::from(vec![0; capacity.share_bytes]), Cell::new(0));
        let read = || {
            started.set(started.get() + 1);
            ready(RawResponse::new(body.clone()))
        };
        let unread = budget.run("a", address, read).await;
        let mut waiting =
            Box::pin(join_all((0..20).map(|_| async {
                budget.run("a", address, read).await.status().is_success()
            })));
        assert!(poll!(&mut waiting).is_pending());
        assert_eq!(started.get(), 1 + capacity.reads());
        assert!(budget.run("b", address, read).await.status().is_success());
        drop(unread);
        assert_eq!(waiting.await, [true; 20]);
    }

    #[test]
    fn a_search_is_a_lookup_only_if_it_has_an_id() {
        for (target, kind) in [
            ("q/search?limit=1&id=7", ReadKind::Lookup),
            ("q/search?%69d=7", ReadKind::Lookup),
            ("q/search?text=page?id=7", ReadKind::Scan),
            ("q/search", ReadKind::Scan),
        ] {
            let request = RawRequest::get(format!("/v1/queues/{target}"));
            let found = ReadKind::of(OperationId::SearchMessages, &request);
            assert_eq!(found, Some(kind), "{target}");
        }
    }
}
