//! A pool of units, such as bytes or connections, that no single owner can exhaust.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until, timeout},
};

/// How often the holder of an overdue permit checks for waiters.
const OVERDUE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A pool of which each owner may hold only a *share*. Clones refer to the same pool.
///
/// The requests of one owner are served in order, and owners take turns. An owner that has used up
/// its share does not delay the others.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Mutex<State>>);

/// Units that return to their budget when this is dropped.
#[derive(Debug, Default)]
pub struct Permit {
    budget: Option<Budget>,
    owner: u64,
    /// The key in [`Holding::waiters`] until the units are granted.
    ticket: u64,
    units: usize,
}

#[derive(Debug, Default)]
struct State {
    total: usize,
    share: usize,
    /// See [`Budget::dynamic`].
    is_dynamic: bool,
    used: usize,
    gauge: Gauge,
    /// The owners that hold or wait for units, by their hash.
    owners: BTreeMap<u64, Holding>,
    /// The owners that have waiters, in the order of their turns.
    turns: VecDeque<u64>,
    /// A request within its share waits for the pool. Smaller ones must not overtake it.
    is_exhausted: bool,
    last_ticket: u64,
}

#[derive(Debug, Default)]
struct Holding {
    units: usize,
    permits: usize,
    /// The units of each waiting request. Dropping the sender wakes the waiter.
    waiters: BTreeMap<u64, (usize, oneshot::Sender<()>)>,
}

impl Budget {
    /// A budget of two shares. A request for more than a share reserves exactly one share.
    pub fn new(share: usize) -> Self {
        Self::with_shares(share, 2)
    }

    /// As [`Self::new`], with any number of shares.
    pub fn with_shares(share: usize, shares: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            total: share.saturating_mul(shares),
            share,
            ..State::default()
        })))
    }

    /// A budget in which an owner must also leave as many units free as it holds. Of 32 units, one
    /// stuck owner can thus hold 16 and a second one 8, which leaves 8 for the others.
    ///
    /// Requests count at their full size. An owner's first permit needs only free units, and its
    /// second one may exceed the share, so that one large request does not block all others.
    pub fn dynamic(total: usize, gauge: Gauge) -> Self {
        Self(Arc::new(Mutex::new(State {
            total,
            share: total / 2,
            is_dynamic: true,
            gauge,
            ..State::default()
        })))
    }

    /// Changes the size of the pool, but not that of a share.
    pub fn set_total(&self, total: usize) {
        let mut state = self.0.lock();
        state.total = total;
        state.serve_waiters();
    }

    /// Reserves units if that needs no wait.
    pub fn try_reserve(&self, owner: &(impl Hash + ?Sized), units: usize) -> Option<Permit> {
        let owner = key(owner);
        let mut state = self.0.lock();
        let units = state.counted(units);
        let is_next = state.owners.get(&owner).is_none_or(|holding| {
            holding.waiters.is_empty() && state.is_within_share(holding, units)
        });
        if !is_next || state.is_exhausted || !state.has_room(units) {
            return None;
        }
        state.grant(owner, units);
        Some(self.permit(&mut state, owner, units))
    }

    /// As [`Self::try_reserve`], but waits up to `limit`.
    pub async fn reserve(
        &self,
        owner: &(impl Hash + ?Sized),
        units: usize,
        limit: Duration,
    ) -> Option<Permit> {
        if let Some(permit) = self.try_reserve(owner, units) {
            return Some(permit);
        }
        let (sender, granted) = oneshot::channel();
        let permit = self.enqueue(key(owner), units, sender);
        timeout(limit, granted).await.is_ok().then_some(permit)
    }

    /// Counts units that are in use already, even if that exceeds the limits.
    pub fn charge(&self, owner: &str, units: usize) -> Permit {
        let mut state = self.0.lock();
        state.grant(key(owner), units);
        self.permit(&mut state, key(owner), units)
    }

    /// Whether more units are in use than the pool has.
    pub fn is_overdrawn(&self) -> bool {
        let state = self.0.lock();
        state.used > state.total
    }

    pub fn has_waiters(&self) -> bool {
        !self.0.lock().turns.is_empty()
    }

    /// Queues a request. Dropping the returned permit before it is granted cancels the request.
    fn enqueue(&self, owner: u64, units: usize, sender: oneshot::Sender<()>) -> Permit {
        let mut state = self.0.lock();
        let units = state.counted(units);
        let permit = self.permit(&mut state, owner, units);
        let waiters = &mut state.owners.entry(owner).or_default().waiters;
        waiters.insert(permit.ticket, (units, sender));
        if waiters.len() == 1 {
            state.turns.push_back(owner);
        }
        state.serve_waiters();
        permit
    }

    fn permit(&self, state: &mut State, owner: u64, units: usize) -> Permit {
        state.last_ticket += 1;
        Permit {
            budget: Some(self.clone()),
            owner,
            ticket: state.last_ticket,
            units,
        }
    }
}

/// Identifies an owner without allocating.
fn key(owner: &(impl Hash + ?Sized)) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(owner)
}

impl State {
    fn counted(&self, units: usize) -> usize {
        if self.is_dynamic {
            units
        } else {
            units.min(self.share)
        }
    }

    fn is_within_share(&self, holding: &Holding, units: usize) -> bool {
        let held = holding.units + units;
        let free = self.total.saturating_sub(self.used + units);
        match holding.permits {
            _ if !self.is_dynamic => held <= self.share,
            0 => true,
            1 => held <= free,
            _ => held <= free.min(self.share),
        }
    }

    fn has_room(&self, units: usize) -> bool {
        self.used == 0 || self.used + units <= self.total
    }

    fn grant(&mut self, owner: u64, units: usize) -> &mut Holding {
        self.used += units;
        self.gauge.inc_by(units as i64);
        let holding = self.owners.entry(owner).or_default();
        holding.units += units;
        holding.permits += 1;
        holding
    }

    fn release(&mut self, permit: &Permit) {
        let Some(holding) = self.owners.get_mut(&permit.owner) else {
            return;
        };
        let was_granted = holding.waiters.remove(&permit.ticket).is_none();
        if was_granted {
            holding.units -= permit.units;
            holding.permits -= 1;
            self.used -= permit.units;
            self.gauge.dec_by(permit.units as i64);
        } else if holding.waiters.is_empty() {
            self.turns.retain(|owner| *owner != permit.owner);
        }
        if holding.permits == 0 && holding.waiters.is_empty() {
            self.owners.remove(&permit.owner);
        }
        self.serve_waiters();
    }

    fn serve_waiters(&mut self) {
        self.is_exhausted = false;
        let mut turn = 0;
        while let Some(&owner) = self.turns.get(turn)
            && let Some(holding) = self.owners.get(&owner)
            && let Some(&(units, _)) = holding.waiters.values().next()
        {
            if !self.is_within_share(holding, units) {
                turn += 1;
                continue;
            }
            if !self.has_room(units) {
                self.is_exhausted = true;
                return;
            }
            self.turns.remove(turn);
            let waiters = &mut self.grant(owner, units).waiters;
            waiters.pop_first();
            if !waiters.is_empty() {
                self.turns.push_back(owner);
            }
        }
    }
}

impl Permit {
    pub(crate) fn units(&self) -> usize {
        self.units
    }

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

    /// Resolves once `deadline` has passed and another request waits for the budget.
    pub(crate) async fn overdue(&self, deadline: Instant) {
        sleep_until(deadline).await;
        while !self.budget.as_ref().is_some_and(Budget::has_waiters) {
            sleep(OVERDUE_CHECK_INTERVAL).await;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(budget) = self.budget.take() {
            budget.0.lock().release(self);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn one_owner_cannot_exhaust_or_block_the_pool() {
        let budget = Budget::new(10);
        let whole_share = budget.try_reserve("a", usize::MAX).expect("a share");
        let (excess, other) = tokio::join!(
            budget.reserve("a", 10, LIMIT),
            budget.reserve("b", 10, LIMIT)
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
    fn stuck_owners_leave_a_part_of_a_dynamic_budget() {
        let gauge = Gauge::default();
        let budget = Budget::dynamic(32, gauge.clone());
        let held = ["a", "b", "c"]
            .map(|owner| std::iter::from_fn(|| budget.try_reserve(owner, 1)).collect::<Vec<_>>());
        assert_eq!(held.each_ref().map(Vec::len), [16, 8, 4]);
        assert_eq!(gauge.get(), 28);
        drop(held);
        assert_eq!(gauge.get(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_keep_their_order_and_canceled_ones_leave_nothing() {
        let budget = Budget::new(10);
        let held = budget.try_reserve("a", 5);
        let mut waiters = [10, 1, 10].map(|units| Box::pin(budget.reserve("a", units, LIMIT)));
        for waiter in &mut waiters {
            assert!(waiter.now_or_never().is_none());
        }
        let [canceled, small, unclaimed] = waiters;
        drop(canceled);
        assert!(small.await.is_some());
        drop(held);
        assert!(!budget.has_waiters());
        drop(unclaimed);
        assert_eq!(budget.0.lock().used, 0);
        assert!(budget.0.lock().owners.is_empty());
    }
}
