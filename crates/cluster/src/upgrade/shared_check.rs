//! Limits how often clients' requests make this node greet all members.

use std::time::Duration;

use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

/// The shortest time between the starts of two checks.
const INTERVAL_MIN: Duration = Duration::from_millis(250);

/// Runs one check at a time, and gives its result to all callers that were waiting when it started.
/// An earlier result would not do, because a member may have stopped or returned since.
#[derive(Debug, Default)]
pub(super) struct SharedCheck {
    latest: Mutex<Option<Check>>,
}

#[derive(Debug)]
struct Check {
    started_at: Instant,
    /// `None` if its caller was cancelled.
    result: Option<Result<(), String>>,
}

impl SharedCheck {
    /// Returns the result of `check`, or of another that has started since this call.
    pub(super) async fn run(
        &self,
        check: impl Future<Output = Result<(), String>>,
    ) -> Result<(), String> {
        let called_at = Instant::now();
        let mut latest = self.latest.lock().await;
        if let Some(previous) = &*latest {
            if previous.started_at > called_at
                && let Some(result) = &previous.result
            {
                return result.clone();
            }
            sleep_until(previous.started_at + INTERVAL_MIN).await;
        }
        let current = latest.insert(Check {
            started_at: Instant::now(),
            result: None,
        });
        let result = check.await;
        current.result = Some(result.clone());
        result
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending};

    use futures::{FutureExt as _, future::join_all};

    use super::*;

    async fn failing_check(count: &Cell<u32>) -> Result<(), String> {
        count.set(count.get() + 1);
        Err(format!("check {}", count.get()))
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_callers_share_one_new_check() {
        let shared = SharedCheck::default();
        let count = Cell::new(0);
        let start = Instant::now();
        // A cancelled check has no result, but it delays the next one.
        assert_eq!(shared.run(pending()).now_or_never(), None);
        for round in 1..=2 {
            let callers = (0..20).map(|_| shared.run(failing_check(&count)));
            for result in join_all(callers).await {
                assert_eq!(result, Err(format!("check {round}")));
            }
            assert!(start.elapsed() >= INTERVAL_MIN * round);
        }
    }
}
