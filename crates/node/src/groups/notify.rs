//! Notifies reserves that span several groups when this group has a job for them.
//!
//! Such a reserve cannot block in the state machines, because several groups could then assign it a
//! job at once. Its router subscribes here instead. When it is notified, it competes for the job
//! with an ordinary reserve. Each ready job is announced to one subscriber at a time, in order of
//! subscription. If the job is still ready after [`RENOTIFY_DELAY`], the next subscriber is
//! notified.
//!
//! An applied entry leads to a check of only the tubes that it has changed, so its cost does not
//! depend on the number of subscribers. A periodic check covers the subscribers' reservations, and
//! the tubes that still have ready jobs. A job can become ready only through a change of its row,
//! so one of the two checks finds every deliverable job.
//!
//! Subscriptions are not replicated. A lost or useless notification is harmless, because routers
//! poll again.
//!
//! Lock order: state machine, then subscribers. See design 17.4 and ADR 0013.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use trellis_queue::{Change, Machine};
use trellis_types::{JobId, SessionId, Timestamp, TubeName};

/// How long a notified subscriber has to reserve a job before the next one is notified of it.
pub(crate) const RENOTIFY_DELAY: Duration = Duration::from_millis(20);

/// The jobs that were announced recently, each with the time from which it may be announced again.
pub(crate) type NotifiedJobs = HashMap<JobId, Instant>;

#[derive(Default)]
pub(crate) struct Notifier {
    subscribers: Mutex<Subscribers>,
    /// Signals a new subscriber or a changed tube.
    pub(crate) wakeup: Notify,
}

#[derive(Default)]
struct Subscribers {
    last_number: u64,
    /// The numbers increase, so this is in order of subscription.
    by_number: BTreeMap<u64, Subscriber>,
    /// The numbers of each tube's subscribers. No set is empty.
    by_tube: BTreeMap<TubeName, BTreeSet<u64>>,
    /// The tubes of `by_tube` that the next check must visit.
    changed_tubes: BTreeSet<TubeName>,
    /// The tubes of `by_tube` that had ready jobs at their last check. Those jobs were announced
    /// already, or could not be delivered, for example because of a pause.
    tubes_with_jobs: BTreeSet<TubeName>,
}

struct Subscriber {
    session: SessionId,
    tubes: Vec<TubeName>,
    sender: oneshot::Sender<()>,
}

impl Subscribers {
    /// Returns the number of the new subscriber.
    fn add(&mut self, subscriber: Subscriber) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        for tube in &subscriber.tubes {
            let numbers = self.by_tube.entry(tube.clone()).or_default();
            // If the tube has other subscribers, the checks cover it already.
            if numbers.is_empty() {
                self.changed_tubes.insert(tube.clone());
            }
            numbers.insert(number);
        }
        self.by_number.insert(number, subscriber);
        number
    }

    fn remove(&mut self, number: u64) -> Option<Subscriber> {
        let subscriber = self.by_number.remove(&number)?;
        for tube in &subscriber.tubes {
            let Some(numbers) = self.by_tube.get_mut(tube) else {
                continue;
            };
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_tube.remove(tube);
                self.changed_tubes.remove(tube);
                self.tubes_with_jobs.remove(tube);
            }
        }
        Some(subscriber)
    }

    /// Ends the wait of a subscriber, and removes it.
    fn notify(&mut self, number: u64) {
        if let Some(subscriber) = self.remove(number) {
            // The subscriber may just have left. Its job is then announced to the next one after
            // `RENOTIFY_DELAY`.
            let _ = subscriber.sender.send(());
        }
    }

    fn first_of(&self, tube: &TubeName) -> Option<u64> {
        self.by_tube.get(tube)?.first().copied()
    }
}

/// Removes a subscription when its future completes or is dropped.
struct SubscriptionGuard<'a>(&'a Notifier, u64);

impl Drop for SubscriptionGuard<'_> {
    fn drop(&mut self) {
        self.0.subscribers.lock().remove(self.1);
    }
}

impl Notifier {
    /// Waits until one of `tubes` may have a job for the session, or one of its reservations is
    /// about to expire.
    pub(super) async fn wait(&self, session: SessionId, tubes: Vec<TubeName>) {
        let (sender, receiver) = oneshot::channel();
        let number = self.subscribers.lock().add(Subscriber {
            session,
            tubes,
            sender,
        });
        let _guard = SubscriptionGuard(self, number);
        self.wakeup.notify_one();
        // An error also ends the wait. The caller reads the state machine in either case.
        let _ = receiver.await;
    }

    /// Returns the number of subscribers that wait for `tube`.
    pub(crate) fn subscriber_count(&self, tube: &TubeName) -> u64 {
        let subscribers = self.subscribers.lock();
        subscribers.by_tube.get(tube).map_or(0, BTreeSet::len) as u64
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.subscribers.lock().by_number.is_empty()
    }

    /// Requests a check of the tubes that an entry has changed, if they have subscribers.
    pub(crate) fn on_changes(&self, changes: &[Change], machine: &Machine) {
        let mut subscribers = self.subscribers.lock();
        if subscribers.by_tube.is_empty() {
            return;
        }
        for change in changes {
            if let Change::Row(key) = change
                && let Some(tube) = machine.tube_affected_by(*key)
                && subscribers.by_tube.contains_key(tube)
                && subscribers.changed_tubes.insert(tube.clone())
            {
                self.wakeup.notify_one();
            }
        }
    }

    /// Requests a check of all tubes, because a snapshot does not report its changes.
    pub(crate) fn on_state_replaced(&self) {
        let mut subscribers = self.subscribers.lock();
        subscribers.changed_tubes = subscribers.by_tube.keys().cloned().collect();
        self.wakeup.notify_one();
    }

    /// Announces the deliverable jobs of the changed tubes, except for `notified_jobs`.
    pub(crate) fn check_changed_tubes(
        &self,
        machine: &Machine,
        notified_jobs: &mut NotifiedJobs,
        now: Instant,
    ) {
        let mut subscribers = self.subscribers.lock();
        while let Some(tube) = subscribers.changed_tubes.pop_first() {
            if !machine.has_ready_jobs(&tube) {
                subscribers.tubes_with_jobs.remove(&tube);
                continue;
            }
            subscribers.tubes_with_jobs.insert(tube.clone());
            for job in machine.deliverable_jobs(&tube) {
                let Some(number) = subscribers.first_of(&tube) else {
                    break;
                };
                if notified_jobs.get(&job).is_none_or(|until| *until <= now) {
                    notified_jobs.insert(job, now + RENOTIFY_DELAY);
                    subscribers.notify(number);
                }
            }
        }
    }

    /// Notifies the subscribers whose reservations are about to expire, and requests another check
    /// of the tubes that had ready jobs.
    pub(crate) fn on_timer(&self, machine: &Machine, cluster_time: Timestamp) {
        let mut subscribers = self.subscribers.lock();
        let mut expiring = Vec::new();
        for (number, subscriber) in &subscribers.by_number {
            let deadline_soon_at = machine.deadline_soon_at(subscriber.session);
            if deadline_soon_at.is_some_and(|at| at <= cluster_time) {
                expiring.push(*number);
            }
        }
        for number in expiring {
            subscribers.notify(number);
        }
        let mut tubes = std::mem::take(&mut subscribers.tubes_with_jobs);
        subscribers.changed_tubes.append(&mut tubes);
    }
}

#[cfg(test)]
mod tests;
