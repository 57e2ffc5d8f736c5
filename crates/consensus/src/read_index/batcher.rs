//! Lets concurrent reads share one confirmation of leadership.
//!
//! To provide a read index, the leader must confirm its leadership with a majority. One such confirmation is a *round*.
//! At most one round runs at a time, and all reads that arrive during it share the next one.
//!
//! A read never joins a round that has already started, because the confirmation must begin after the read did (design
//! 8.1).

use std::{future::Future, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::ReadError;

type ReadIndexResult = Result<u64, ReadError>;

/// Combines requests for a read index into rounds. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct ReadIndexBatcher(Arc<Mutex<RoundState>>);

#[derive(Default)]
struct RoundState {
    /// Whether the task that runs the rounds exists.
    running: bool,
    /// The callers that wait for the next round.
    waiters: Vec<oneshot::Sender<ReadIndexResult>>,
}

impl ReadIndexBatcher {
    /// Returns the result of the next round, which `run_round` performs.
    ///
    /// The rounds run in a separate task, so that cancelling one caller does not affect the others.
    pub(crate) async fn join<F>(
        &self,
        run_round: impl Fn() -> F + Send + 'static,
    ) -> ReadIndexResult
    where
        F: Future<Output = ReadIndexResult> + Send,
    {
        let (sender, receiver) = oneshot::channel();
        let must_spawn = {
            let mut state = self.0.lock();
            state.waiters.push(sender);
            !std::mem::replace(&mut state.running, true)
        };
        if must_spawn {
            let shared = self.0.clone();
            tokio::spawn(async move {
                loop {
                    let waiters = {
                        let mut state = shared.lock();
                        if state.waiters.is_empty() {
                            state.running = false;
                            break;
                        }
                        std::mem::take(&mut state.waiters)
                    };
                    let result = run_round().await;
                    for waiter in waiters {
                        let _ = waiter.send(result.clone());
                    }
                }
            });
        }
        receiver.await.unwrap_or(Err(ReadError::Stopped))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures::future::join_all;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn reads_that_arrive_during_a_round_share_the_next_one() {
        let batcher = ReadIndexBatcher::default();
        let rounds = Arc::new(AtomicU64::new(0));
        let gate = Arc::new(Semaphore::new(0));
        let read = || {
            let (batcher, rounds, gate) = (batcher.clone(), rounds.clone(), gate.clone());
            tokio::spawn(async move {
                batcher
                    .join(move || {
                        let round = rounds.fetch_add(1, Ordering::SeqCst);
                        let gate = gate.clone();
                        async move {
                            gate.acquire()
                                .await
                                .expect("the semaphore is open")
                                .forget();
                            Ok(round)
                        }
                    })
                    .await
            })
        };
        let first = read();
        while rounds.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let late: Vec<_> = (0..100).map(|_| read()).collect();
        while batcher.0.lock().waiters.len() < 100 {
            tokio::task::yield_now().await;
        }
        gate.add_permits(2);
        assert_eq!(first.await.expect("no panic"), Ok(0));
        for result in join_all(late).await {
            assert_eq!(result.expect("no panic"), Ok(1));
        }
        assert_eq!(rounds.load(Ordering::SeqCst), 2);
    }
}
