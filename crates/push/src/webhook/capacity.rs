//! Limits the deliveries in flight, by number and by size.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use trellis_types::limits;

/// Each body is charged at least this much memory, which also bounds the number of deliveries that
/// use their queue's reserved permit.
const CHARGE_MIN_BYTES: u32 = 12 * 1024;
/// Batches are started only while fewer than this many shared delivery permits are in use. That
/// saturates the CPU with fast receivers, and more would only cost connections and memory. Slow
/// receivers get further messages one by one.
const BATCHED_MAX: usize = 256;

/// The capacity that all queues of a node share.
pub(crate) struct Capacity {
    pub(crate) deliveries: Arc<Semaphore>,
    /// The memory for deliveries that use their queue's reserved permit. It is a separate pool, so
    /// that one slow receiver cannot take the memory of all queues.
    reserved_bytes: Arc<Semaphore>,
    shared_bytes: Arc<Semaphore>,
    pool_bytes: u32,
    /// The number of `deliveries` permits that batches must leave free.
    unbatched: usize,
}

/// Capacity for the messages of one pull, reserved before their sizes are known.
pub(crate) struct BatchReservation {
    deliveries: OwnedSemaphorePermit,
    /// Twice [`Self::bytes_max`], which covers both the bodies and the minimum charge of each.
    bytes: OwnedSemaphorePermit,
}

impl BatchReservation {
    pub(crate) fn messages(&self) -> u32 {
        u32::try_from(self.deliveries.num_permits()).unwrap_or(u32::MAX)
    }

    /// The total size of the bodies that is certain to fit.
    pub(crate) fn bytes_max(&self) -> u64 {
        u64::from(self.messages()) * u64::from(CHARGE_MIN_BYTES)
    }

    /// Returns a delivery permit and a memory permit for each body, or `None` if they do not all
    /// fit.
    pub(crate) fn split(
        &mut self,
        bodies: impl Iterator<Item = u32>,
    ) -> Option<Vec<(OwnedSemaphorePermit, OwnedSemaphorePermit)>> {
        bodies
            .map(|body_bytes| {
                let memory = self
                    .bytes
                    .split(body_bytes.max(CHARGE_MIN_BYTES) as usize)?;
                Some((self.deliveries.split(1)?, memory))
            })
            .collect()
    }

    /// Keeps only the permit for one delivery.
    pub(crate) fn into_delivery(mut self) -> Option<OwnedSemaphorePermit> {
        self.deliveries.split(1)
    }
}

impl Capacity {
    /// Creates the limits. Each of the two memory pools gets half of `bytes`.
    pub(crate) fn new(deliveries: usize, bytes: usize) -> Self {
        let pool_bytes = u32::try_from(bytes / 2)
            .unwrap_or(u32::MAX)
            .max(CHARGE_MIN_BYTES);
        Self {
            deliveries: Arc::new(Semaphore::new(deliveries)),
            reserved_bytes: Arc::new(Semaphore::new(pool_bytes as usize)),
            shared_bytes: Arc::new(Semaphore::new(pool_bytes as usize)),
            pool_bytes,
            unbatched: deliveries.saturating_sub(BATCHED_MAX),
        }
    }

    /// Reserves capacity that is free now, for at least two and at most `wanted` messages. Queues
    /// that are waiting for capacity have precedence.
    pub(crate) fn try_reserve_batch(&self, wanted: u64) -> Option<BatchReservation> {
        let bytes_each = 2 * CHARGE_MIN_BYTES;
        let free = (self
            .deliveries
            .available_permits()
            .saturating_sub(self.unbatched))
        .min(self.shared_bytes.available_permits() / bytes_each as usize)
        .min(limits::MESSAGES_PER_COMMAND_MAX);
        let count = u32::try_from(wanted.min(free as u64))
            .ok()
            .filter(|count| *count > 1)?;
        Some(BatchReservation {
            deliveries: Arc::clone(&self.deliveries)
                .try_acquire_many_owned(count)
                .ok()?,
            bytes: Arc::clone(&self.shared_bytes)
                .try_acquire_many_owned(count * bytes_each)
                .ok()?,
        })
    }

    /// Waits until a body fits. A body that exceeds its pool takes the whole pool.
    pub(crate) async fn acquire_bytes(
        &self,
        body_bytes: u32,
        is_reserved: bool,
    ) -> Option<OwnedSemaphorePermit> {
        let pool = if is_reserved {
            &self.reserved_bytes
        } else {
            &self.shared_bytes
        };
        let charge = body_bytes.clamp(CHARGE_MIN_BYTES, self.pool_bytes);
        Arc::clone(pool).acquire_many_owned(charge).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn batches_leave_capacity_for_single_deliveries() {
        let capacity = Capacity::new(2_000, 128 << 20);
        assert!(capacity.try_reserve_batch(1).is_none());
        let batches: Vec<_> = std::iter::from_fn(|| capacity.try_reserve_batch(1_000)).collect();
        let sizes: Vec<_> = batches.iter().map(BatchReservation::messages).collect();
        assert_eq!(sizes, [100, 100, 56]);
        assert_eq!(capacity.deliveries.available_permits(), 2_000 - BATCHED_MAX);
    }

    #[test]
    fn bodies_within_the_limit_of_a_batch_fit_and_the_rest_is_returned() {
        let capacity = Capacity::new(125, 8 << 20);
        let mut batch = capacity.try_reserve_batch(10).expect("capacity");
        let largest = u32::try_from(batch.bytes_max()).expect("a small limit");
        let bodies = [0; 8].into_iter().chain([largest]);
        let permits = batch.split(bodies).expect("the bodies fit");
        drop(batch);
        assert_eq!(capacity.deliveries.available_permits(), 125 - permits.len());
        let charged = (8 * CHARGE_MIN_BYTES + largest) as usize;
        assert_eq!(
            capacity.shared_bytes.available_permits(),
            (4 << 20) - charged
        );
    }

    #[test]
    fn an_oversized_body_keeps_only_its_delivery_permit() {
        let capacity = Capacity::new(125, 8 << 20);
        let mut batch = capacity.try_reserve_batch(2).expect("capacity");
        assert!(batch.split([1 << 20].into_iter()).is_none());
        let _delivery = batch.into_delivery().expect("a permit");
        assert_eq!(capacity.deliveries.available_permits(), 124);
        assert_eq!(capacity.shared_bytes.available_permits(), 4 << 20);
    }

    #[test]
    fn a_full_shared_pool_leaves_room_for_reserved_deliveries() {
        let capacity = Capacity::new(125, 8 << 20);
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
