//! Limits the memory of puts that are pipelined behind a reserve.
//!
//! Such a put waits for as long as the reserve blocks. Backpressure cannot bound it, because the
//! node would then stop reading the very puts for which the reserves wait.
//!
//! A proxy sends nothing behind an unanswered reserve, so no numbered write is refused here.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use trellis_node::SessionRequest;
use trellis_types::Seconds;
use trellis_wire::beanstalk::{ProtocolError, Request};

/// Bodies up to this size are covered by the limit on pipelined commands.
const UNCOUNTED_BODY_BYTES: usize = 512;

/// Counts the bodies of all connections' waiting puts.
pub(crate) struct WaitingPutPool {
    bytes_max: usize,
    bytes: AtomicUsize,
}

impl WaitingPutPool {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        let bytes = AtomicUsize::new(0);
        Arc::new(Self { bytes_max, bytes })
    }

    /// Counts `body` until it is dropped. Any size fits unless the pool is already full.
    fn try_count(self: &Arc<Self>, body: &mut Bytes) -> bool {
        if self.bytes.load(Ordering::Relaxed) >= self.bytes_max {
            return false;
        }
        self.bytes.fetch_add(body.len(), Ordering::Relaxed);
        *body = Bytes::from_owner(CountedBody {
            body: std::mem::take(body),
            pool: Arc::clone(self),
        });
        true
    }
}

struct CountedBody {
    body: Bytes,
    pool: Arc<WaitingPutPool>,
}

impl AsRef<[u8]> for CountedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Drop for CountedBody {
    fn drop(&mut self) {
        self.pool
            .bytes
            .fetch_sub(self.body.len(), Ordering::Relaxed);
    }
}

/// Finds the waiting puts among the requests of one connection.
pub(crate) struct WaitingPuts<'a> {
    pool: &'a Arc<WaitingPutPool>,
    /// The number of requests since the latest reserve that may block, including that reserve.
    since_reserve: Option<usize>,
}

impl<'a> WaitingPuts<'a> {
    pub(crate) fn new(pool: &'a Arc<WaitingPutPool>) -> Self {
        Self {
            pool,
            since_reserve: None,
        }
    }

    /// Replaces `request` with a refusal if it is a waiting put that does not fit. `unanswered`
    /// returns how many of the earlier requests have no reply yet.
    pub(crate) fn admit(
        &mut self,
        request: &mut SessionRequest,
        unanswered: impl FnOnce() -> usize,
    ) {
        if let SessionRequest::Beanstalk(command) = request {
            match command {
                Request::Reserve | Request::ReserveWithTimeout(Seconds(1..)) => {
                    self.since_reserve = Some(0);
                }
                Request::Put { body, .. } if body.len() > UNCOUNTED_BODY_BYTES => {
                    let is_waiting = self
                        .since_reserve
                        .is_some_and(|count| unanswered() >= count);
                    if is_waiting && !self.pool.try_count(body) {
                        *request = SessionRequest::Invalid {
                            error: ProtocolError::OutOfMemory,
                            counter: command.stats_counter(),
                        };
                    }
                }
                _ => {}
            }
        }
        self.since_reserve = self.since_reserve.map(|count| count.saturating_add(1));
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::Priority;

    use super::*;

    /// Sends `reserve` and a put. Returns the put unless it is refused.
    fn put_after(
        pool: &Arc<WaitingPutPool>,
        reserve: Request,
        unanswered: usize,
    ) -> Option<SessionRequest> {
        let mut connection = WaitingPuts::new(pool);
        connection.admit(&mut SessionRequest::Beanstalk(reserve), || 0);
        let mut put = SessionRequest::Beanstalk(Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(60),
            body: Bytes::from(vec![0; 2_000]),
        });
        connection.admit(&mut put, || unanswered);
        matches!(put, SessionRequest::Beanstalk(_)).then_some(put)
    }

    #[test]
    fn a_full_pool_refuses_only_puts_behind_a_reserve_that_may_block() {
        let pool = WaitingPutPool::new(1_000);
        let first = put_after(&pool, Request::Reserve, 1).expect("an empty pool takes any size");
        assert!(put_after(&pool, Request::Reserve, 1).is_none());
        assert!(put_after(&pool, Request::Reserve, 0).is_some());
        assert!(put_after(&pool, Request::ReserveWithTimeout(Seconds(0)), 1).is_some());
        drop(first);
        assert!(put_after(&pool, Request::Reserve, 1).is_some());
    }
}
