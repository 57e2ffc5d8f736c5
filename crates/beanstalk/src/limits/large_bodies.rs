//! Limits the total size of the large bodies that are being received at once (design 11).
//!
//! Large bodies wait for a permit in arrival order, so that they neither fill the node's memory nor
//! delay small ones. A sender that is too slow loses its connection, but only if another body is
//! waiting.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use trellis_types::limits;

/// The time allowed for any large body, in addition to an allowance for its size.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// Counting in KiB keeps the number of permits within the `u32` that the semaphore accepts.
const BYTES_PER_PERMIT: usize = 1024;

/// Admits large bodies up to a total size. A body that exceeds the limit is admitted alone.
#[derive(Debug)]
pub(crate) struct LargeBodyLimiter {
    permits_max: usize,
    semaphore: Arc<Semaphore>,
    waiting: AtomicUsize,
}

/// Permission to receive one large body. Dropping it admits the next.
#[derive(Debug)]
pub(crate) struct LargeBodyPermit {
    limiter: Arc<LargeBodyLimiter>,
    deadline: Instant,
    _permit: OwnedSemaphorePermit,
}

impl LargeBodyLimiter {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        let permits_max =
            (bytes_max / BYTES_PER_PERMIT).clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        Arc::new(Self {
            permits_max,
            semaphore: Arc::new(Semaphore::new(permits_max)),
            waiting: AtomicUsize::new(0),
        })
    }

    /// Waits for a permit for a body of `bytes`. The body's deadline is measured from when the
    /// permit is granted.
    pub(crate) async fn acquire(self: Arc<Self>, bytes: usize) -> Option<LargeBodyPermit> {
        let permits = (bytes / BYTES_PER_PERMIT).clamp(1, self.permits_max) as u32;
        let guard = WaitGuard::new(&self);
        // This fails only if the semaphore is closed, and nothing closes it.
        let permit = Arc::clone(&self.semaphore)
            .acquire_many_owned(permits)
            .await
            .ok()?;
        drop(guard);
        let seconds = bytes / limits::LARGE_BODY_BYTES_PER_SECOND_MIN;
        Some(LargeBodyPermit {
            limiter: self,
            deadline: Instant::now() + GRACE_PERIOD + Duration::from_secs(seconds as u64),
            _permit: permit,
        })
    }
}

impl LargeBodyPermit {
    /// Returns whether the body's deadline has passed while another body is waiting for a permit.
    pub(crate) fn is_overdue(&self) -> bool {
        Instant::now() > self.deadline && self.limiter.waiting.load(Ordering::Relaxed) > 0
    }
}

/// Counts a waiting body until it is dropped, which also covers a canceled wait.
struct WaitGuard<'a>(&'a LargeBodyLimiter);

impl<'a> WaitGuard<'a> {
    fn new(limiter: &'a LargeBodyLimiter) -> Self {
        limiter.waiting.fetch_add(1, Ordering::Relaxed);
        Self(limiter)
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    const MIB: usize = 1024 * 1024;

    #[tokio::test(start_paused = true)]
    async fn an_oversized_body_is_admitted_alone() {
        let limiter = LargeBodyLimiter::new(2 * MIB);
        let huge = Arc::clone(&limiter)
            .acquire(64 * MIB)
            .await
            .expect("the semaphore is open");
        let attempt = timeout(Duration::from_secs(1), Arc::clone(&limiter).acquire(MIB)).await;
        assert!(attempt.is_err());
        drop(huge);
        let first = Arc::clone(&limiter)
            .acquire(MIB)
            .await
            .expect("the semaphore is open");
        let second = Arc::clone(&limiter)
            .acquire(MIB)
            .await
            .expect("two small ones fit");
        drop((first, second));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_sender_is_overdue_only_while_another_waits() {
        let limiter = LargeBodyLimiter::new(MIB);
        let slow = Arc::clone(&limiter)
            .acquire(MIB)
            .await
            .expect("the semaphore is open");
        advance(Duration::from_secs(3600)).await;
        assert!(!slow.is_overdue(), "no other body is waiting");

        let next = tokio::spawn(Arc::clone(&limiter).acquire(MIB));
        tokio::task::yield_now().await;
        assert!(slow.is_overdue());
        drop(slow);
        let next = next
            .await
            .expect("it is polled")
            .expect("the semaphore is open");
        advance(Duration::from_secs(33)).await;
        let third = tokio::spawn(limiter.acquire(MIB));
        tokio::task::yield_now().await;
        assert!(!next.is_overdue(), "the deadline is 30 s plus 4 s per MiB");
        advance(Duration::from_secs(2)).await;
        assert!(next.is_overdue());
        third.abort();
    }
}
