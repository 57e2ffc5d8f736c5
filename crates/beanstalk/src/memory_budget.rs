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

/// A fetch from disk may take so long; only then does its connection stand still.
const FETCH_GRACE: Duration = Duration::from_secs(60);

/// Bytes that the node keeps in memory for its slow connections, all of them together: replies that
/// were not read by their client yet, or bodies whose sender stopped in the middle. At the bound
/// the connection whose bytes have not moved for longest is closed, so that a few who dawdle can't
/// use up what all others need.
///
/// What is still on disk can wait there: it is let in when there is room ([`Reservation::grow`]), and only
/// who stands still has to go for it.
///
/// Source: design 10.6 and 11.
#[derive(Debug)]
pub(crate) struct MemoryBudget<D> {
    bytes_max: usize,
    stall_timeout: Duration,
    state: Mutex<BudgetState<D>>,
    /// First come, first served: a large one is not to wait behind ever more small ones.
    fetch_turn: tokio::sync::Mutex<()>,
    /// For the one whose turn it is.
    released: Notify,
    /// Wakes all who wait in [`Self::evictions_finished`].
    eviction_finished: Notify,
}

#[derive(Debug)]
struct BudgetState<D> {
    bytes: usize,
    last_key: u64,
    /// By the moment they moved, the longest ago first.
    entries: BTreeMap<u64, BudgetUsage<D>>,
    /// The bytes of evicted connections whose tasks have not ended yet, and their sum.
    evicted: BTreeMap<u64, usize>,
    evicted_bytes: usize,
}

#[derive(Debug)]
struct BudgetUsage<D> {
    bytes: usize,
    last_progress: Instant,
    /// It waits for its turn, or for room, so it stands still because of us.
    waits_for_budget: bool,
    evictable: Weak<D>,
}

/// Who can be told to go.
pub(crate) trait Evictable {
    /// Ends the connection soon; called while the budget is locked, so it must not come back here.
    fn evict(&self);
}

/// One connection's line in the budget; empty when the connection owes nothing.
#[derive(Debug)]
pub(crate) struct BudgetEntry<D: Evictable> {
    budget: Arc<MemoryBudget<D>>,
    key: Option<u64>,
    waits_for_budget: bool,
}

impl<D: Evictable> MemoryBudget<D> {
    /// A budget that holds at most `bytes_max` bytes; what alone is larger is admitted alone. Who
    /// does not move for `stall` stands still.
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

    /// Bytes kept now.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Whether connections should avoid growing their buffers.
    pub(crate) fn is_half_used(&self) -> bool {
        self.state.lock().bytes > self.bytes_max / 2
    }

    /// Whether evicted connections still hold much memory. Their tasks are scheduled after all that are ready to
    /// run, and each of those could fill a buffer first.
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

    /// A line for a new connection.
    pub(crate) fn new_entry(self: &Arc<Self>) -> BudgetEntry<D> {
        BudgetEntry {
            budget: Arc::clone(self),
            key: None,
            waits_for_budget: false,
        }
    }

    /// Waits for the turn to [`Reservation::grow`]; it lasts until the guard is dropped.
    pub(crate) async fn wait_for_turn(&self) -> MutexGuard<'_, ()> {
        self.fetch_turn.lock().await
    }

    /// Waits until something was paid back; for the one whose turn it is.
    pub(crate) async fn wait_for_release(&self) {
        self.released.notified().await;
    }

    /// What may be let in from disk: the rest is for what can't wait, so that an answer that is
    /// here already closes nobody.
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

    /// From the next [`Self::set`] until [`Self::grow`] lets it: this one stands still because of us.
    pub(crate) fn mark_waiting(&mut self) {
        self.waits_for_budget = true;
    }

    /// Says that `evictable` now keeps `bytes`. Its age counts from when it last kept none, or, with
    /// `moved`, from now: what moves is not what dawdles.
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

        // The one who moved longest ago goes; whoever owes alone may owe more than the bound.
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

    /// Lets `by` more bytes of `evictable` into memory if there is room. Else those who stand still go,
    /// as many as it takes; if that is not enough, when to look again at the latest. Without
    /// anybody to wait for, there is room. To be called in one's [`MemoryBudget::turn`].
    pub(crate) fn try_grow(
        &mut self,
        extra_bytes: usize,
        evictable: &Weak<D>,
    ) -> Result<(), Instant> {
        let mut state = self.budget.state.lock();
        let now = Instant::now();
        while state.bytes + extra_bytes > self.budget.fetched_bytes_max() {
            // Those who wait like this one can't be waited for.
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
        // Fetched.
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
