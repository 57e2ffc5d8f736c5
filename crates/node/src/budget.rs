//! The node-wide limit on the memory of commands that are submitted and not yet applied
//! (design 11).

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::sync::Notify;
use trellis_types::limits;

/// Counts the bytes of all unapplied commands. Frontends stop reading their sockets while it is
/// exhausted.
#[derive(Debug)]
pub(crate) struct Budget {
    max: usize,
    used: AtomicUsize,
    released: Notify,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(limits::NODE_PENDING_BYTES_MAX)
    }
}

impl Budget {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            max,
            used: AtomicUsize::new(0),
            released: Notify::new(),
        }
    }

    pub(crate) fn max(&self) -> usize {
        self.max
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.used.load(Ordering::Relaxed) < self.max
    }

    /// Charges `bytes` even if that exceeds the limit, because the command is already in memory.
    pub(crate) fn charge(&self, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
        self.released.notify_waiters();
    }

    /// Waits until usage is below the limit.
    pub(crate) async fn wait_for_capacity(&self) {
        self.wait_until(|used| used < self.max).await;
    }

    /// Waits until `bytes` fit within the limit, without charging them. Any size fits into an
    /// unused budget.
    pub(crate) async fn wait_until_fits(&self, bytes: usize) {
        self.wait_until(|used| used == 0 || used.saturating_add(bytes) <= self.max)
            .await;
    }

    async fn wait_until(&self, is_enough: impl Fn(usize) -> bool) {
        loop {
            let released = self.released.notified();
            tokio::pin!(released);
            released.as_mut().enable();
            if is_enough(self.used.load(Ordering::Relaxed)) {
                return;
            }
            released.await;
        }
    }
}

/// Bytes that count toward a [`Budget`] until this is dropped.
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn new(budget: Arc<Budget>, bytes: usize) -> Self {
        budget.charge(bytes);
        Self { budget, bytes }
    }
}

impl Clone for Charge {
    fn clone(&self) -> Self {
        Self::new(self.budget.clone(), self.bytes)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn an_oversized_body_is_admitted_once_the_budget_is_unused() {
        let budget = Budget::default();
        budget.charge(1);
        let mut huge = Box::pin(budget.wait_until_fits(budget.max() * 2));
        let attempt = tokio::time::timeout(Duration::from_millis(20), &mut huge).await;
        assert!(attempt.is_err(), "the small body still uses the budget");
        budget.release(1);
        tokio::time::timeout(Duration::from_secs(5), huge)
            .await
            .expect("admitted alone");
        budget.charge(budget.max() * 2);
        assert!(!budget.has_capacity());
        budget.release(budget.max() * 2);
        assert!(budget.has_capacity());
    }
}
