//! Limits the deliveries in flight in proportion to the node's memory.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of concurrent deliveries on a node, in addition to the one reserved for each queue.
const DELIVERIES_MAX: u64 = 2_000;
const DELIVERIES_MIN: u64 = 16;
/// The amount of memory from which a node allows [`DELIVERIES_MAX`].
const FULL_MEMORY_BYTES: u64 = 4 << 30;
/// The minimum charge for a body, which also bounds the number of reserved deliveries.
const CHARGE_MIN: u32 = 12 * 1024;

/// The capacity that all queues of a node share.
pub(crate) struct Capacity {
    pub(crate) deliveries: Arc<Semaphore>,
    /// Bytes for the reserved delivery of each queue. A separate pool keeps one slow receiver from taking them all.
    reserved_bytes: Arc<Semaphore>,
    shared_bytes: Arc<Semaphore>,
    pool_bytes: u32,
}

impl Capacity {
    /// The two pools together get 1/32 of the memory.
    pub(crate) fn new(memory_bytes: u64) -> Self {
        let deliveries = DELIVERIES_MAX * memory_bytes.min(FULL_MEMORY_BYTES) / FULL_MEMORY_BYTES;
        let pool_bytes = u32::try_from(memory_bytes / 64)
            .unwrap_or(u32::MAX)
            .max(CHARGE_MIN);
        Self {
            deliveries: Arc::new(Semaphore::new(deliveries.max(DELIVERIES_MIN) as usize)),
            reserved_bytes: Arc::new(Semaphore::new(pool_bytes as usize)),
            shared_bytes: Arc::new(Semaphore::new(pool_bytes as usize)),
            pool_bytes,
        }
    }

    /// Waits until a body fits. A body that exceeds its pool takes the whole pool.
    pub(crate) async fn acquire_bytes(
        &self,
        body_bytes: u32,
        is_reserved: bool,
    ) -> Option<OwnedSemaphorePermit> {
        let pool = match is_reserved {
            true => &self.reserved_bytes,
            false => &self.shared_bytes,
        };
        let charge = body_bytes.clamp(CHARGE_MIN, self.pool_bytes);
        Arc::clone(pool).acquire_many_owned(charge).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn the_number_of_deliveries_scales_with_memory() {
        for (memory, deliveries) in [
            (0, 16),
            (256 << 20, 125),
            (4 << 30, 2_000),
            (u64::MAX, 2_000),
        ] {
            assert_eq!(
                Capacity::new(memory).deliveries.available_permits(),
                deliveries
            );
        }
    }

    #[test]
    fn a_full_shared_pool_leaves_room_for_reserved_deliveries() {
        let capacity = Capacity::new(256 << 20);
        let acquire = |bytes: u32, is_reserved: bool| {
            capacity
                .acquire_bytes(bytes, is_reserved)
                .now_or_never()
                .flatten()
        };
        let oversized = acquire(64 << 20, false).expect("the whole pool");
        assert_eq!(oversized.num_permits(), 4 << 20);
        assert!(acquire(1, false).is_none());
        assert!(acquire(1, true).is_some());
        drop(oversized);
        assert!(acquire(1, false).is_some());
    }
}
