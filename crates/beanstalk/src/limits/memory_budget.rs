//! A memory limit that all connections share, enforced by closing the slowest.
//!
//! Clients that stop reading their replies, or stop in the middle of a body, could otherwise use up
//! the memory that other clients need. Each connection has a [`BudgetEntry`], and the entries are
//! ordered by when they last made progress. Memory is charged in two ways:
//!
//! - [`BudgetEntry::set`] reports bytes that are already in memory. While the total exceeds the
//!   limit, the connection that has made no progress for longest is *evicted*, which closes it.
//! - [`BudgetEntry::try_grow`] asks to load bodies from disk, which can wait. It may fill only
//!   three quarters of the limit, and evicts only connections that have stalled for
//!   `stall_timeout`.
//!
//! A single connection may exceed the limit, so that a body of any size can be transferred.
//!
//! Lock order: `fetch_turn`, a connection's own state, then the budget's state. Evictions run with
//! the budget locked, so they must not wait for a connection's lock. See design 10.6 and 11.4.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{MutexGuard, Notify},
    time::Instant,
};

/// The time allowed for a fetch from disk before the connection's stall timeout starts.
const FETCH_GRACE: Duration = Duration::from_secs(60);

/// Limits the total memory of a set of connections. `D` is the type through which they are evicted.
#[derive(Debug)]
pub(crate) struct MemoryBudget<D> {
    bytes_max: usize,
    stall_timeout: Duration,
    state: Mutex<BudgetState<D>>,
    /// Admits fetches in arrival order, so that a stream of small ones cannot starve a large one.
    fetch_turn: tokio::sync::Mutex<()>,
    /// Wakes the holder of `fetch_turn` when memory is released.
    released: Notify,
    /// Wakes the tasks that are waiting in [`Self::evictions_finished`].
    eviction_finished: Notify,
}

#[derive(Debug)]
struct BudgetState<D> {
    bytes: usize,
    last_key: u64,
    /// A connection gets a higher key whenever it makes progress, so the first entry has stalled
    /// for longest.
    entries: BTreeMap<u64, BudgetUsage<D>>,
    /// The bytes of evicted connections whose tasks have not released them yet. `evicted_bytes` is
    /// their sum.
    evicted: BTreeMap<u64, usize>,
    evicted_bytes: usize,
}

#[derive(Debug)]
struct BudgetUsage<D> {
    bytes: usize,
    last_progress: Instant,
    /// The connection is waiting for the budget to admit a fetch, so its client is not to blame for
    /// the stall.
    waits_for_budget: bool,
    evictable: Weak<D>,
}

/// A connection that the budget can close.
pub(crate) trait Evictable {
    /// Makes the connection close soon. The budget is locked, so this must not call back into it.
    fn evict(&self);
}

/// One connection's share of a [`MemoryBudget`]. Dropping it releases the bytes.
#[derive(Debug)]
pub(crate) struct BudgetEntry<D: Evictable> {
    budget: Arc<MemoryBudget<D>>,
    key: Option<u64>,
    waits_for_budget: bool,
}

impl<D: Evictable> MemoryBudget<D> {
    /// Creates a budget of `bytes_max`. A connection counts as stalled after `stall_timeout`
    /// without progress.
    pub(crate) fn new(bytes_max: usize, stall_timeout: Duration) -> Arc<Self> {
        let state = Mutex::new(BudgetState {
            bytes: 0,
            last_key: 0,
            entries: BTreeMap::new(),
            evicted: BTreeMap::new(),
            evicted_bytes: 0,
        });
        Arc::new(Self {
            bytes_max,
            stall_timeout,
            state,
            fetch_turn: tokio::sync::Mutex::new(()),
            released: Notify::new(),
            eviction_finished: Notify::new(),
        })
    }

    /// Returns the bytes that are currently charged.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Returns whether more than half of the budget is used. Connections then stop growing their
    /// read buffers.
    pub(crate) fn is_half_used(&self) -> bool {
        self.state.lock().bytes > self.bytes_max / 2
    }

    /// Returns whether evicted connections still use more than a quarter of the budget. Large reads
    /// then wait, because the tasks that free this memory run after all tasks that are already
    /// scheduled, and each of those could fill a buffer first.
    pub(crate) fn has_pending_evictions(&self) -> bool {
        self.state.lock().evicted_bytes > self.bytes_max / 4
    }

    /// Waits until [`Self::has_pending_evictions`] is false.
    pub(crate) async fn evictions_finished(&self) {
        loop {
            let finished = self.eviction_finished.notified();
            if !self.has_pending_evictions() {
                return;
            }
            finished.await;
        }
    }

    /// Removes an entry, and returns its bytes unless it was evicted.
    fn remove(&self, state: &mut BudgetState<D>, key: Option<u64>) -> usize {
        if let Some(bytes) = key.and_then(|key| state.evicted.remove(&key)) {
            state.evicted_bytes -= bytes;
            self.eviction_finished.notify_waiters();
        }
        state.remove(key)
    }

    /// Creates an empty entry for a new connection.
    pub(crate) fn new_entry(self: &Arc<Self>) -> BudgetEntry<D> {
        BudgetEntry {
            budget: Arc::clone(self),
            key: None,
            waits_for_budget: false,
        }
    }

    /// Waits for the caller's turn to call [`BudgetEntry::try_grow`]. The turn lasts until the
    /// guard is dropped.
    pub(crate) async fn wait_for_turn(&self) -> MutexGuard<'_, ()> {
        self.fetch_turn.lock().await
    }

    /// Waits until some memory is released. Only the caller whose turn it is may use this.
    pub(crate) async fn wait_for_release(&self) {
        self.released.notified().await;
    }

    /// The limit for fetches from disk. The remaining quarter is headroom for replies that are
    /// already in memory, so that they rarely cause an eviction.
    fn fetched_bytes_max(&self) -> usize {
        self.bytes_max - self.bytes_max / 4
    }
}

impl<D: Evictable> BudgetState<D> {
    fn remove(&mut self, key: Option<u64>) -> usize {
        let usage = key.and_then(|key| self.entries.remove(&key));
        let bytes = usage.map_or(0, |usage| usage.bytes);
        self.bytes -= bytes;
        bytes
    }

    fn insert(&mut self, key: u64, usage: BudgetUsage<D>) {
        self.bytes += usage.bytes;
        self.entries.insert(key, usage);
    }

    fn evict(&mut self, key: u64) {
        if let Some(usage) = self.entries.remove(&key) {
            self.bytes -= usage.bytes;
            self.evicted.insert(key, usage.bytes);
            self.evicted_bytes += usage.bytes;
            if let Some(evictable) = usage.evictable.upgrade() {
                evictable.evict();
            }
        }
    }

    fn next_key(&mut self) -> u64 {
        self.last_key += 1;
        self.last_key
    }
}

impl<D: Evictable> BudgetEntry<D> {
    pub(crate) fn budget(&self) -> &Arc<MemoryBudget<D>> {
        &self.budget
    }

    /// Marks the connection as waiting for the budget, from the next [`Self::set`] until
    /// [`Self::try_grow`] succeeds. Other connections are evicted before it.
    pub(crate) fn mark_waiting(&mut self) {
        self.waits_for_budget = true;
    }

    /// Records that the connection now uses `bytes`, and evicts connections, possibly this one,
    /// while the budget is exceeded.
    ///
    /// The connection's stall time restarts if `progressed` is set or it used no bytes before.
    pub(crate) fn set(&mut self, bytes: usize, progressed: bool, evictable: &Weak<D>) {
        if bytes == 0 && self.key.is_none() {
            return;
        }
        let mut state = self.budget.state.lock();
        let kept_key = self.key.filter(|_| !progressed);
        let last_progress = kept_key.and_then(|key| Some(state.entries.get(&key)?.last_progress));
        let before = self.budget.remove(&mut state, self.key.take());
        if bytes < before {
            self.budget.released.notify_one();
        }
        if bytes == 0 {
            return;
        }
        let key = kept_key.unwrap_or_else(|| state.next_key());
        self.key = Some(key);
        state.insert(
            key,
            BudgetUsage {
                bytes,
                last_progress: last_progress.unwrap_or_else(Instant::now),
                waits_for_budget: self.waits_for_budget,
                evictable: evictable.clone(),
            },
        );

        // Evict the connection that has stalled for longest. The last one may exceed the limit.
        while state.bytes > self.budget.bytes_max && state.entries.len() > 1 {
            let oldest_stalled = state
                .entries
                .iter()
                .find(|(_, usage)| !usage.waits_for_budget);
            let victim = oldest_stalled.or_else(|| state.entries.first_key_value());
            let Some((key, _)) = victim.map(|(key, usage)| (*key, usage)) else {
                break;
            };
            state.evict(key);
        }
    }

    /// Charges `extra_bytes` for a fetch from disk, evicting stalled connections if necessary. The
    /// caller must hold the guard from [`MemoryBudget::wait_for_turn`].
    ///
    /// If the bytes do not fit yet, this returns the time at which the next connection will count
    /// as stalled. If there is no connection to wait for, the bytes are admitted regardless of the
    /// limit.
    pub(crate) fn try_grow(
        &mut self,
        extra_bytes: usize,
        evictable: &Weak<D>,
    ) -> Result<(), Instant> {
        let mut state = self.budget.state.lock();
        let now = Instant::now();
        while state.bytes + extra_bytes > self.budget.fetched_bytes_max() {
            // Connections that are waiting for the budget themselves are skipped, because they
            // cannot make progress first.
            let others = state
                .entries
                .iter()
                .filter(|(key, usage)| !usage.waits_for_budget && Some(**key) != self.key);
            let Some((key, retry_at)) = others
                .map(|(key, usage)| (*key, usage.last_progress + self.budget.stall_timeout))
                .min_by_key(|(_, retry_at)| *retry_at)
            else {
                break;
            };
            if now < retry_at {
                return Err(retry_at);
            }
            state.evict(key);
        }
        self.waits_for_budget = false;
        let before = self.budget.remove(&mut state, self.key);
        let key = state.next_key();
        self.key = Some(key);
        state.insert(
            key,
            BudgetUsage {
                bytes: before + extra_bytes,
                last_progress: now + FETCH_GRACE,
                waits_for_budget: false,
                evictable: evictable.clone(),
            },
        );
        Ok(())
    }
}

impl<D: Evictable> Drop for BudgetEntry<D> {
    fn drop(&mut self) {
        if self.key.is_some() {
            self.budget.remove(&mut self.budget.state.lock(), self.key);
            self.budget.released.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    const STALL_TIMEOUT: Duration = Duration::from_secs(5);

    #[derive(Default)]
    struct Client(AtomicBool);

    impl Evictable for Client {
        fn evict(&self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    fn is_evicted(client: &Client) -> bool {
        client.0.load(Ordering::Relaxed)
    }

    #[test]
    fn the_oldest_entry_is_evicted_at_the_limit() {
        let budget = MemoryBudget::new(100, STALL_TIMEOUT);
        let (ann, bob, eve) = (
            Arc::new(Client::default()),
            Arc::new(Client::default()),
            Arc::new(Client::default()),
        );
        let (mut ann_entry, mut bob_entry, mut eve_entry) =
            (budget.new_entry(), budget.new_entry(), budget.new_entry());

        ann_entry.set(40, false, &Arc::downgrade(&ann));
        bob_entry.set(40, false, &Arc::downgrade(&bob));
        ann_entry.set(0, false, &Arc::downgrade(&ann));
        ann_entry.set(40, false, &Arc::downgrade(&ann));
        assert_eq!(budget.bytes(), 80);

        eve_entry.set(60, false, &Arc::downgrade(&eve));
        assert!(
            is_evicted(&bob),
            "Ann's entry was emptied in between, so Bob's is the oldest"
        );
        assert!(!is_evicted(&ann) && !is_evicted(&eve));
        assert_eq!(budget.bytes(), 100);

        drop((bob_entry, ann_entry));
        assert_eq!(budget.bytes(), 60, "dropping an entry releases its bytes");
    }

    #[tokio::test]
    async fn evicted_bytes_are_pending_until_their_entry_is_dropped() {
        let budget = MemoryBudget::new(100, STALL_TIMEOUT);
        let client = Arc::new(Client::default());
        let (mut old, mut new) = (budget.new_entry(), budget.new_entry());
        old.set(60, false, &Arc::downgrade(&client));
        assert!(!budget.has_pending_evictions());
        new.set(60, false, &Arc::downgrade(&client));
        assert!(budget.has_pending_evictions());
        tokio::join!(budget.evictions_finished(), async { drop(old) });
        assert!(!budget.has_pending_evictions());
    }

    #[test]
    fn a_single_entry_may_exceed_the_limit() {
        let budget = MemoryBudget::new(100, STALL_TIMEOUT);
        let ann = Arc::new(Client::default());
        let mut ann_entry = budget.new_entry();
        ann_entry.set(1000, false, &Arc::downgrade(&ann));
        assert!(!is_evicted(&ann));
    }

    #[test]
    fn a_stalled_connection_is_evicted_before_an_active_one() {
        let budget = MemoryBudget::new(100, STALL_TIMEOUT);
        let (ann, bob, eve) = (
            Arc::new(Client::default()),
            Arc::new(Client::default()),
            Arc::new(Client::default()),
        );
        let (mut ann_entry, mut bob_entry, mut eve_entry) =
            (budget.new_entry(), budget.new_entry(), budget.new_entry());
        ann_entry.set(40, false, &Arc::downgrade(&ann));
        bob_entry.set(40, false, &Arc::downgrade(&bob));
        ann_entry.set(39, true, &Arc::downgrade(&ann));
        eve_entry.set(40, false, &Arc::downgrade(&eve));
        assert!(is_evicted(&bob) && !is_evicted(&ann) && !is_evicted(&eve));
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetch_waits_for_capacity_or_evicts_a_stalled_connection() {
        let budget = MemoryBudget::new(100, STALL_TIMEOUT);
        let (ann, bob, eve) = (
            Arc::new(Client::default()),
            Arc::new(Client::default()),
            Arc::new(Client::default()),
        );
        let (mut ann_entry, mut bob_entry, mut eve_entry) =
            (budget.new_entry(), budget.new_entry(), budget.new_entry());
        let start = Instant::now();
        ann_entry.try_grow(40, &Arc::downgrade(&ann)).unwrap();
        bob_entry.try_grow(30, &Arc::downgrade(&bob)).unwrap();
        // Both fetches complete.
        ann_entry.set(40, true, &Arc::downgrade(&ann));
        bob_entry.set(30, true, &Arc::downgrade(&bob));
        let result = eve_entry.try_grow(20, &Arc::downgrade(&eve));
        assert_eq!(
            result,
            Err(start + STALL_TIMEOUT),
            "no connection has stalled yet"
        );

        tokio::time::advance(Duration::from_secs(4)).await;
        ann_entry.set(39, true, &Arc::downgrade(&ann));
        assert_eq!(
            eve_entry.try_grow(20, &Arc::downgrade(&eve)),
            Err(start + STALL_TIMEOUT)
        );
        tokio::time::advance(Duration::from_secs(1)).await;
        eve_entry.try_grow(20, &Arc::downgrade(&eve)).unwrap();
        assert!(is_evicted(&bob), "Bob made no progress for 5 s");
        assert!(!is_evicted(&ann) && !is_evicted(&eve));
        assert_eq!(budget.bytes(), 59);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_waits_for_the_budget_is_not_evicted_by_a_fetch() {
        let budget = MemoryBudget::new(100, STALL_TIMEOUT);
        let (ann, bob) = (Arc::new(Client::default()), Arc::new(Client::default()));
        let (mut ann_entry, mut bob_entry) = (budget.new_entry(), budget.new_entry());
        ann_entry.set(70, false, &Arc::downgrade(&ann));
        ann_entry.mark_waiting();
        ann_entry.set(70, false, &Arc::downgrade(&ann));
        tokio::time::advance(STALL_TIMEOUT).await;
        bob_entry.try_grow(20, &Arc::downgrade(&bob)).unwrap();
        assert!(!is_evicted(&ann) && !is_evicted(&bob));

        let retry_at = Instant::now() + FETCH_GRACE + STALL_TIMEOUT;
        let result = ann_entry.try_grow(20, &Arc::downgrade(&ann));
        assert_eq!(result, Err(retry_at), "its bytes are still being fetched");
    }
}
