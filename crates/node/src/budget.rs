//! The node-wide limit on the memory of commands that are submitted and not yet applied (design 11).

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::sync::Notify;
use trellis_types::limits;

/// Counts the bytes of all unapplied commands. Frontends stop reading their sockets while it is exhausted.
#[derive(Debug)]
pub(crate) struct Budget {
    max: usize,
    used: AtomicUsize,
    released: Notify,
}

/// A charge against the node's budget of pending bytes. Dropping the permit releases the charge.
#[derive(Debug)]
pub struct BudgetPermit {
    budget: Arc<Budget>,
    bytes: usize,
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
        loop {
            let released = self.released.notified();
            tokio::pin!(released);
            released.as_mut().enable();
            if self.has_capacity() {
                return;
            }
            released.await;
        }
    }

    /// Waits until `bytes` fit within the limit, and charges them. An unused budget admits any size.
    pub(crate) async fn admit(self: Arc<Self>, bytes: usize) -> BudgetPermit {
        loop {
            let released = self.released.notified();
            tokio::pin!(released);
            released.as_mut().enable();
            let charged = self
                .used
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                    (used == 0 || used.saturating_add(bytes) <= self.max)
                        .then(|| used.saturating_add(bytes))
                });
            if charged.is_ok() {
                return BudgetPermit {
                    budget: self.clone(),
                    bytes,
                };
            }
            released.await;
        }
    }
}

impl Drop for BudgetPermit {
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
        let budget = Arc::new(Budget::default());
        let small = budget.clone().admit(1).await;
        let mut huge = Box::pin(budget.clone().admit(budget.max() * 2));
        let attempt = tokio::time::timeout(Duration::from_millis(20), &mut huge).await;
        assert!(attempt.is_err(), "the small body still uses the budget");
        drop(small);
        let huge = tokio::time::timeout(Duration::from_secs(5), huge)
            .await
            .expect("admitted alone");
        assert!(!budget.has_capacity());
        drop(huge);
        assert!(budget.has_capacity());
    }
}
