//! Notifies reserves that span several groups when this group has a job for them.
//!
//! Such a reserve cannot block in the state machines, because several groups could then assign it a
//! job at once. Its router subscribes here instead. When it is notified, it competes for the job
//! with an ordinary reserve. Each ready job is announced to one subscriber at a time, in order of
//! subscription. If the job is still ready after [`RENOTIFY_DELAY`], the next subscriber is
//! notified.
//!
//! Subscriptions are not replicated. A lost or useless notification is harmless, because routers
//! poll again.
//!
//! Lock order: state machine, then subscribers. See design 17.4 and ADR 0013.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use trellis_queue::Machine;
use trellis_types::{JobId, SessionId, Timestamp, TubeName};

/// How long a notified subscriber has to reserve a job before the next one is notified of it.
pub(crate) const RENOTIFY_DELAY: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct Notifier {
    subscribers: Mutex<Subscribers>,
    pub(crate) wakeup: Notify,
}

#[derive(Default)]
struct Subscribers {
    last_number: u64,
    /// The numbers increase, so this is in order of subscription.
    by_number: BTreeMap<u64, Subscriber>,
}

struct Subscriber {
    session: SessionId,
    tubes: Vec<TubeName>,
    sender: oneshot::Sender<()>,
}

/// Removes a subscription when its future completes or is dropped.
struct SubscriptionGuard<'a>(&'a Notifier, u64);

impl Drop for SubscriptionGuard<'_> {
    fn drop(&mut self) {
        self.0.subscribers.lock().by_number.remove(&self.1);
    }
}

impl Notifier {
    /// Waits until one of `tubes` may have a job for the session, or one of its reservations is
    /// about to expire.
    pub(super) async fn wait(&self, session: SessionId, tubes: Vec<TubeName>) {
        let (sender, receiver) = oneshot::channel();
        let number = {
            let mut subscribers = self.subscribers.lock();
            subscribers.last_number += 1;
            let number = subscribers.last_number;
            let subscriber = Subscriber {
                session,
                tubes,
                sender,
            };
            subscribers.by_number.insert(number, subscriber);
            number
        };
        let _guard = SubscriptionGuard(self, number);
        self.wakeup.notify_one();
        // An error also ends the wait. The caller reads the state machine in either case.
        let _ = receiver.await;
    }

    /// Returns the number of subscribers that wait for `tube`.
    pub(crate) fn subscriber_count(&self, tube: &TubeName) -> u64 {
        let subscribers = self.subscribers.lock();
        let matching = subscribers
            .by_number
            .values()
            .filter(|subscriber| subscriber.tubes.contains(tube));
        matching.count() as u64
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.subscribers.lock().by_number.is_empty()
    }

    /// Notifies and removes the subscribers that have a ready job or an expiring reservation.
    /// `notified_jobs` holds the jobs that were announced recently, each with the time from which
    /// it may be announced again.
    pub(crate) fn notify_subscribers(
        &self,
        machine: &Machine,
        cluster_time: Timestamp,
        notified_jobs: &mut HashMap<JobId, Instant>,
        now: Instant,
    ) {
        notified_jobs.retain(|_, until| *until > now);
        let mut subscribers = self.subscribers.lock();
        // One iterator for each tube, so that no subscriber skips the jobs of all earlier ones.
        let mut jobs_by_tube = HashMap::new();
        let mut to_notify = Vec::new();
        for (number, subscriber) in &subscribers.by_number {
            let job = subscriber.tubes.iter().find_map(|tube| {
                let jobs = jobs_by_tube
                    .entry(tube)
                    .or_insert_with(|| machine.deliverable_jobs(tube));
                jobs.find(|job| !notified_jobs.contains_key(job))
            });
            notified_jobs.extend(job.map(|job| (job, now + RENOTIFY_DELAY)));
            let deadline_soon_at = machine.deadline_soon_at(subscriber.session);
            if job.is_some()
                || deadline_soon_at.is_some_and(|deadline_soon_at| deadline_soon_at <= cluster_time)
            {
                to_notify.push(*number);
            }
        }
        drop(jobs_by_tube);
        for number in to_notify {
            if let Some(subscriber) = subscribers.by_number.remove(&number) {
                // The subscriber may just have left. The job is then announced to the next one
                // after `RENOTIFY_DELAY`.
                let _ = subscriber.sender.send(());
            }
        }
    }
}
