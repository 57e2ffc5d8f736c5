//! Limits how many bytes of log entries are accepted between two checks of the free disk space.
//!
//! The node checks its free space only a few times a second, and a fast producer can fill a disk
//! between two checks. Each check therefore sets a quota, which entries then use up (ADR 0009).

use std::sync::atomic::{AtomicU64, Ordering};

/// The bytes of entries that may still be written before the next check of the free disk space.
#[derive(Debug)]
pub struct DiskQuota(AtomicU64);

impl Default for DiskQuota {
    /// The quota is unlimited until the first check.
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl DiskQuota {
    /// Replaces the remaining quota. `u64::MAX` means unlimited.
    pub fn set(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    /// Deducts `bytes`, stopping at zero, and returns the previous quota.
    pub(crate) fn consume(&self, bytes: u64) -> u64 {
        let subtract =
            |remaining: u64| (remaining != u64::MAX).then(|| remaining.saturating_sub(bytes));
        let previous = self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        previous.unwrap_or_else(|unbounded| unbounded)
    }

    /// Deducts an entry of `bytes`, and returns whether this call reduced the quota to zero. It
    /// returns false if the quota was already zero.
    pub fn is_exhausted_by(&self, bytes: u64) -> bool {
        let previous = self.consume(bytes);
        previous != u64::MAX && previous != 0 && previous <= bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhaustion_is_reported_once_per_set() {
        let quota = DiskQuota::default();
        assert!(
            !quota.is_exhausted_by(u64::MAX),
            "the default quota is unlimited"
        );
        for _ in 0..2 {
            quota.set(10);
            let exhausted = [4, 5, 1, 1, 100].map(|bytes| quota.is_exhausted_by(bytes));
            assert_eq!(exhausted, [false, false, true, false, false]);
        }
        quota.set(0);
        assert!(!quota.is_exhausted_by(1), "the quota was already zero");
    }
}
