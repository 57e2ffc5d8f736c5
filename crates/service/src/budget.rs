//! Limits on the memory and connections that clients can occupy, in proportion to the node's memory
//! (ADR 0018).

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use trellis_types::limits;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
/// The memory that building a typical page of results takes.
const PAGE_BYTES: usize = 256 * 1024;

/// A request or response up to this size is not charged to a budget. The limit on connections
/// bounds the total.
pub const UNBUDGETED_BYTES: usize = 4 * 1024;

/// The resource limits of one port.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// One owner's share of a memory budget. The owner of a request body is its client, and that of
    /// a response is usually its queue.
    pub share_bytes: usize,
    /// The maximum number of long polls and subscriptions of one client.
    pub waits: usize,
    /// The maximum number of open connections.
    pub connections: usize,
}

impl Capacity {
    /// The number of reads and scans that one client may have in progress. They are limited by
    /// count, because each builds its page of results before the size is known.
    pub fn reads(&self) -> usize {
        (self.share_bytes / PAGE_BYTES).max(1)
    }

    /// Returns the limits for a node with this much memory. The share is small, because a request
    /// is copied several times on its way into the log.
    pub fn for_memory(bytes: u64) -> Self {
        let scaled = |unit: u64, min: u64, max: u64| {
            usize::try_from((bytes / unit).clamp(min, max)).unwrap_or(usize::MAX)
        };
        let connections_max = limits::API_CONNECTIONS_MAX as u64;
        Self {
            share_bytes: scaled(128, 2 * MIB, 64 * MIB),
            waits: scaled(128 * KIB, 256, connections_max),
            // A busy connection holds about 45 KiB outside the budgets, and jobs may use most of
            // the memory.
            connections: scaled(512 * KIB, 256, connections_max),
        }
    }
}

/// The limits of a node with ample memory.
impl Default for Capacity {
    fn default() -> Self {
        Self::for_memory(u64::MAX)
    }
}

/// A pool of units, such as bytes or connections. Each owner may hold at most half of it, its
/// *share*, so that no single owner can exhaust it.
#[derive(Debug)]
pub struct Budget {
    share: u32,
    pool: Arc<Semaphore>,
    owners: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// Units that return to their budget when this is dropped.
#[derive(Debug, Default)]
pub struct Permit(
    #[expect(dead_code, reason = "released on drop")] Option<[OwnedSemaphorePermit; 2]>,
);

impl Budget {
    /// A budget in which each owner may hold `share` units.
    pub fn new(share: usize) -> Self {
        Self::with_shares(share, 2)
    }

    /// A budget of `share * shares` units in total, of which each owner may hold `share`.
    pub(crate) fn with_shares(share: usize, shares: usize) -> Self {
        Self {
            share: u32::try_from(share).unwrap_or(u32::MAX),
            pool: Arc::new(Semaphore::new(share.saturating_mul(shares))),
            owners: Mutex::default(),
        }
    }

    /// Reserves units if they are free now. A request for more than a share reserves exactly one
    /// share.
    pub fn try_reserve(&self, owner: &str, units: usize) -> Option<Permit> {
        let units = self.clamp_to_share(units);
        let owner_permit = self.share_of(owner).try_acquire_many_owned(units).ok()?;
        let pool_permit = Arc::clone(&self.pool).try_acquire_many_owned(units).ok()?;
        Some(Permit(Some([owner_permit, pool_permit])))
    }

    /// As [`Self::try_reserve`], but waits up to `limit`.
    pub async fn reserve(&self, owner: &str, units: usize, limit: Duration) -> Option<Permit> {
        let (units, share) = (self.clamp_to_share(units), self.share_of(owner));
        // Acquire the owner's share first. An owner that exceeds its share then waits there, and
        // does not queue ahead of other owners for the pool.
        let reserved = async {
            let owner_permit = share.acquire_many_owned(units).await.ok()?;
            let pool_permit = Arc::clone(&self.pool)
                .acquire_many_owned(units)
                .await
                .ok()?;
            Some(Permit(Some([owner_permit, pool_permit])))
        };
        timeout(limit, reserved).await.ok()?
    }

    fn clamp_to_share(&self, units: usize) -> u32 {
        u32::try_from(units).unwrap_or(u32::MAX).min(self.share)
    }

    fn share_of(&self, owner: &str) -> Arc<Semaphore> {
        let mut owners = self.owners.lock();
        if let Some(share) = owners.get(owner).and_then(Weak::upgrade) {
            return share;
        }
        if owners.len() == owners.capacity() {
            owners.retain(|_, share| share.strong_count() > 0);
            // Leaving as many free slots as there are live owners keeps the amortized cost of this
            // sweep constant.
            let active = owners.len();
            owners.reserve(active);
        }
        let share = Arc::new(Semaphore::new(self.share as usize));
        owners.insert(owner.to_owned(), Arc::downgrade(&share));
        share
    }
}

impl Permit {
    /// Holds the permit until the last reference to the bytes is dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        struct Budgeted(
            Bytes,
            #[expect(dead_code, reason = "released on drop")] Permit,
        );
        impl AsRef<[u8]> for Budgeted {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        Bytes::from_owner(Budgeted(bytes, self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_owner_cannot_exhaust_or_block_the_pool() {
        let (budget, limit) = (Budget::new(10), Duration::from_secs(1));
        let whole_share = budget.try_reserve("a", usize::MAX).expect("a share");
        let (excess, other) = tokio::join!(
            budget.reserve("a", 10, limit),
            budget.reserve("b", 10, limit)
        );
        assert!(excess.is_none() && other.is_some());
        assert!(
            budget.try_reserve("c", 1).is_none(),
            "the pool is two shares"
        );

        let bytes = whole_share.attach(Bytes::from_static(b"body"));
        assert!(budget.try_reserve("a", 1).is_none());
        drop(bytes);
        assert!(budget.try_reserve("a", 10).is_some());
    }

    #[test]
    fn owners_that_hold_nothing_are_forgotten() {
        let budget = Budget::new(1);
        for owner in 0..10_000 {
            assert!(budget.try_reserve(&owner.to_string(), 1).is_some());
        }
        assert!(budget.owners.lock().len() < 100);
    }
}
