use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes of entries that there is room for on disk until somebody looks again. Whoever looks does so a few
/// times a second; a fast disk is full sooner.
#[derive(Debug)]
pub struct DiskQuota(AtomicU64);

impl Default for DiskQuota {
    /// Nobody has looked.
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl DiskQuota {
    /// So many there are now; `u64::MAX` is no bound.
    pub fn set(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    /// So many are used; how many there were before.
    pub(crate) fn consume(&self, bytes: u64) -> u64 {
        let subtract =
            |remaining: u64| (remaining != u64::MAX).then(|| remaining.saturating_sub(bytes));
        let previous = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        previous.unwrap_or_else(|unbounded| unbounded)
    }

    /// An entry of so many is on its way. True if it is the first that has none.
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
