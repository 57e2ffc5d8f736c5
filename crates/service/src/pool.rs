//! A small pool that shares expensive work fairly among clients (ADR 0033). Work is expensive if
//! its cost grows with the size of bodies, history or the state. It never runs on a thread of an
//! async runtime.
//!
//! Each piece of work needs a *slot*, of which a client can hold only a few. A scan also needs a
//! *turn*, a short time slice, so that long scans alternate with each other.

use std::{io, sync::Arc, time::Duration};

use futures::executor::block_on;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::Instant,
};
use trellis_api::{Code, Problem, routes::ReadKind};

use crate::{
    budget::{Budget, Capacity, Permit},
    overload::Overload,
};

/// How long work waits for a slot before it is refused.
const SLOT_WAIT: Duration = Duration::from_secs(30);
/// The number of scans that use a core or the disk at one time.
const RUNNING_SCANS_MAX: usize = 2;
/// After this time, a scan lets the waiting ones run.
const TURN_LENGTH: Duration = Duration::from_millis(20);
/// The number of clients that can have scans or lookups in progress, and how many each can have.
const CLIENTS_MAX: usize = 8;
const SLOTS_PER_CLIENT: usize = 2;

/// A kind of expensive work. Each kind has its own concurrency limit, so it waits only for work of
/// the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Reads bodies or history records.
    Read(ReadKind),
    /// Reads a page of messages or queues from the state machine, which blocks `apply` meanwhile.
    Page,
    /// Submits one step of a bulk action. These steps are limited because concurrent ones could be
    /// batched into one large log entry.
    Bulk,
}

pub(crate) struct Pool {
    scans: Budget,
    lookups: Budget,
    pages: Budget,
    bulk: Budget,
    turns: Arc<Semaphore>,
    memory: Arc<Semaphore>,
    memory_bytes: usize,
}

/// A permit to run one expensive operation, such as a scan or a step of a bulk action.
pub(crate) struct Slot {
    _permit: Permit,
    /// The semaphore from which a scan acquires each time slice. `None` for other kinds of work.
    turns: Option<Arc<Semaphore>>,
    /// The permit for the scan's current time slice, and when that slice began.
    turn: Mutex<Option<(OwnedSemaphorePermit, Instant)>>,
    memory: Arc<Semaphore>,
    memory_bytes: usize,
    /// Detects cancellation: the future of [`Self::run`] holds the only strong reference.
    request: std::sync::Weak<()>,
}

impl Pool {
    pub(crate) fn new(capacity: Capacity) -> Self {
        Self {
            scans: Budget::with_shares(SLOTS_PER_CLIENT, CLIENTS_MAX),
            lookups: Budget::with_shares(SLOTS_PER_CLIENT, CLIENTS_MAX),
            pages: Budget::new(1),
            bulk: Budget::new(1),
            turns: Arc::new(Semaphore::new(RUNNING_SCANS_MAX)),
            memory: Arc::new(Semaphore::new(capacity.share_bytes)),
            memory_bytes: capacity.share_bytes,
        }
    }

    pub(crate) async fn reserve(&self, client: &str, work: Work) -> Result<Slot, Problem> {
        let budget = match work {
            Work::Read(ReadKind::Scan) => &self.scans,
            Work::Read(ReadKind::Lookup) => &self.lookups,
            Work::Page => &self.pages,
            Work::Bulk => &self.bulk,
        };
        let permit = budget.reserve(client, 1, SLOT_WAIT).await;
        Ok(Slot {
            _permit: permit.ok_or_else(|| Overload::HistoryReads.refuse(&client))?,
            turns: (work == Work::Read(ReadKind::Scan)).then(|| Arc::clone(&self.turns)),
            turn: Mutex::default(),
            memory: Arc::clone(&self.memory),
            memory_bytes: self.memory_bytes,
            request: std::sync::Weak::new(),
        })
    }
}

impl Slot {
    /// Runs `work` on a thread that may block. Dropping the future ends a scan at its next
    /// [`Self::take_turn`].
    pub(crate) async fn run<R: Send + 'static>(
        mut self,
        work: impl FnOnce(Self) -> io::Result<R> + Send + 'static,
    ) -> Result<R, Problem> {
        let request = Arc::new(());
        self.request = Arc::downgrade(&request);
        trellis_node::blocking(move || work(self))
            .await
            .map_err(|error| {
                Problem::new(
                    Code::NotServing,
                    format!("cannot read the stored messages: {error}"),
                )
            })
    }

    /// Blocks until it is this scan's turn. A scan calls this before each body or record.
    pub(crate) fn take_turn(&self) -> io::Result<()> {
        if self.request.strong_count() == 0 {
            return Err(io::Error::other("the request was canceled"));
        }
        let mut turn = self.turn.lock();
        turn.take_if(|(_, start)| start.elapsed() >= TURN_LENGTH);
        if let (None, Some(turns)) = (&*turn, &self.turns) {
            let permit = wait_for(Arc::clone(turns).acquire_owned()).map_err(io::Error::other)?;
            *turn = Some((permit, Instant::now()));
        }
        Ok(())
    }

    /// Blocks until there is memory to load a body of this size. A body that is larger than the
    /// whole budget reserves the whole budget. The permit must be dropped before the next
    /// [`Self::take_turn`].
    pub(crate) fn reserve_memory(&self, bytes: u32) -> io::Result<SemaphorePermit<'_>> {
        let bytes = bytes.min(u32::try_from(self.memory_bytes).unwrap_or(u32::MAX));
        wait_for(self.memory.acquire_many(bytes)).map_err(io::Error::other)
    }
}

/// Blocks until `permit` resolves, with Tokio's cooperative scheduling disabled. The simulation
/// runs blocking work inside a task, where Tokio could otherwise withhold a free permit until the
/// task yields.
fn wait_for<T>(permit: impl Future<Output = T>) -> T {
    block_on(tokio::task::unconstrained(permit))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::{sync::mpsc, time::timeout};

    use super::*;

    #[tokio::test]
    async fn endless_scans_leave_turns_to_others_and_end_with_their_requests() {
        let pool = Pool::new(Capacity::default());
        let (started, mut has_started) = mpsc::unbounded_channel();
        let mut scans = Vec::new();
        for _ in 0..SLOTS_PER_CLIENT {
            let (slot, started) = (
                pool.reserve("a", Work::Read(ReadKind::Scan)).await.unwrap(),
                started.clone(),
            );
            scans.push(tokio::spawn(slot.run::<()>(move |slot| {
                slot.take_turn()?;
                started.send(()).unwrap();
                loop {
                    slot.take_turn()?;
                }
            })));
            has_started.recv().await;
        }
        assert!(
            pool.reserve("a", Work::Read(ReadKind::Scan))
                .now_or_never()
                .is_none()
        );
        for (client, work) in [
            ("a", Work::Read(ReadKind::Lookup)),
            ("b", Work::Read(ReadKind::Scan)),
        ] {
            let slot = pool.reserve(client, work).await.unwrap();
            let result = timeout(SLOT_WAIT, slot.run(|slot| slot.take_turn())).await;
            assert!(matches!(result, Ok(Ok(()))), "{work:?}: {result:?}");
        }
        scans.iter().for_each(tokio::task::JoinHandle::abort);
        assert!(pool.reserve("a", Work::Read(ReadKind::Scan)).await.is_ok());
    }

    #[tokio::test]
    async fn a_body_beyond_the_budget_is_loaded_alone() {
        let pool = Pool::new(Capacity::default());
        let slot = pool.reserve("a", Work::Read(ReadKind::Scan)).await.unwrap();
        let _memory = slot.reserve_memory(u32::MAX).unwrap();
        assert_eq!(pool.memory.available_permits(), 0);
    }
}
