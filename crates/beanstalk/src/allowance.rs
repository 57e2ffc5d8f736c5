//! Limits the total number of some per-connection item, such as pipelined commands, watched tubes
//! or buffered bytes.
//!
//! Each connection is guaranteed a few items, and takes further ones from a shared pool.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// Counts the items that connections have beyond their guaranteed ones.
#[derive(Debug)]
pub(crate) struct AllowancePool {
    max: usize,
    /// Every connection may have this many items even if the pool is empty, so that no client can
    /// block another.
    guaranteed: usize,
    used: AtomicUsize,
}

/// The items of one connection. Dropping this returns them to the pool.
#[derive(Debug)]
pub(crate) struct Allowance {
    pool: Arc<AllowancePool>,
    count: usize,
}

impl AllowancePool {
    pub(crate) fn new(max: usize, guaranteed: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            guaranteed,
            used: AtomicUsize::new(0),
        })
    }

    /// Returns an unused pool with the same limits.
    pub(crate) fn empty_copy(&self) -> Arc<Self> {
        Self::new(self.max, self.guaranteed)
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn allowance(self: &Arc<Self>) -> Allowance {
        Allowance {
            pool: Arc::clone(self),
            count: 0,
        }
    }
}

impl Allowance {
    /// Returns how many more items the connection may have. This is 0 only if it already has all
    /// its guaranteed items.
    pub(crate) fn available(&self) -> usize {
        let used = self.pool.used.load(Ordering::Relaxed);
        let in_pool = self.pool.max.saturating_sub(used);
        in_pool.saturating_add(self.pool.guaranteed.saturating_sub(self.count))
    }

    /// Returns whether the connection may have another item if only `percent` of the pool may be
    /// used.
    pub(crate) fn has_room_within(&self, percent: usize) -> bool {
        self.count < self.pool.guaranteed
            || self.pool.used.load(Ordering::Relaxed) < self.pool.max.saturating_mul(percent) / 100
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn set(&mut self, count: usize) {
        let before = self.count.saturating_sub(self.pool.guaranteed);
        let after = count.saturating_sub(self.pool.guaranteed);
        self.count = count;
        if after > before {
            self.pool.used.fetch_add(after - before, Ordering::Relaxed);
        }
        if after < before {
            self.pool.used.fetch_sub(before - after, Ordering::Relaxed);
        }
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        self.set(0);
    }
}
