//! Bounds the memory of reads: how many run at once, and the size of the results that clients have
//! not received yet.

use std::{net::IpAddr, time::Duration};

use trellis_api::{RawResponse, Workload};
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
        workload: Workload,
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
            // The bulk change has already been applied, so send its response even though it exceeds
            // the memory budget. An overload error would imply that nothing had changed.
            None if workload == Workload::BulkChange => response,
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
        let capacity = Capacity {
            share_bytes: 2 << 20,
            ..Capacity::default()
        };
        let (budget, address) = (ReadBudget::new(capacity), IpAddr::from([127, 0, 0, 1]));
        let (body, started) = (Bytes::from(vec![0; capacity.share_bytes]), Cell::new(0));
        let read = || {
            started.set(started.get() + 1);
            ready(RawResponse::new(body.clone()))
        };
        let unread = budget.run("a", address, Workload::Scan, read).await;
        let mut waiting = Box::pin(join_all((0..20).map(|_| async {
            budget
                .run("a", address, Workload::Scan, read)
                .await
                .status()
                .is_success()
        })));
        assert!(poll!(&mut waiting).is_pending());
        assert_eq!(started.get(), 1 + capacity.reads());
        assert!(
            budget
                .run("b", address, Workload::Scan, read)
                .await
                .status()
                .is_success()
        );
        drop(unread);
        assert_eq!(waiting.await, [true; 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_that_has_taken_effect_is_not_refused() {
        let capacity = Capacity {
            share_bytes: 2 << 20,
            ..Capacity::default()
        };
        let budget = ReadBudget::new(capacity);
        let read = || ready(RawResponse::new(vec![0; capacity.share_bytes].into()));
        let run = |workload| budget.run("a", IpAddr::from([127, 0, 0, 1]), workload, read);
        let _unread = run(Workload::Scan).await;
        assert!(!run(Workload::Scan).await.status().is_success());
        assert!(run(Workload::BulkChange).await.status().is_success());
    }
}
