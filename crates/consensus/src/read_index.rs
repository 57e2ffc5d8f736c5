use std::{future::Future, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::ReadError;

type ReadIndexResult = Result<u64, ReadError>;

/// Lets all reads of the moment share one question to the majority. A read joins only a round that
/// has not started: the leadership must be confirmed after the read was asked for.
#[derive(Clone, Default)]
pub(crate) struct ReadIndexBatcher(Arc<Mutex<RoundState>>);

#[derive(Default)]
struct RoundState {
    /// Whether a round is under way.
    running: bool,
    /// Who waits for the next one.
    waiters: Vec<oneshot::Sender<ReadIndexResult>>,
}

impl ReadIndexBatcher {
    /// The answer of the next round; `ask` starts one. A task of its own drives the rounds, so that
    /// a caller that goes away does no harm to others.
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
