//! Who waits in several groups stands in no line. He is notified when there is a job that nobody else was
//! notified of a moment ago, and takes it like anybody else. Nothing of it is replicated: whoever was
//! notified in vain, or not at all, looks again.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use trellis_queue::Machine;
use trellis_types::{JobId, SessionId, Timestamp, TubeName};

use crate::data_plane::{NodeContext, RunningParts};

/// So long a job is left to who was notified of it.
const RENOTIFY_DELAY: Duration = Duration::from_millis(20);

/// How exactly somebody is warned that a hold ends.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Notifier {
    subscribers: Mutex<Subscribers>,
    wakeup: Notify,
}

#[derive(Default)]
struct Subscribers {
    last_number: u64,
    /// In the order in which they came.
    by_number: BTreeMap<u64, Subscriber>,
}

struct Subscriber {
    session: SessionId,
    tubes: Vec<TubeName>,
    sender: oneshot::Sender<()>,
}

/// Takes a waiter away who does not wait any more.
struct SubscriptionGuard<'a>(&'a Notifier, u64);

impl Drop for SubscriptionGuard<'_> {
    fn drop(&mut self) {
        self.0.subscribers.lock().by_number.remove(&self.1);
    }
}

impl Notifier {
    /// Returns when these tubes may have a job for a session, or a hold of it ends soon.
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
        // An error is an end as well: whoever waits looks then.
        let _ = receiver.await;
    }

    /// How many wait for this tube.
    pub(crate) fn subscriber_count(&self, tube: &TubeName) -> u64 {
        let subscribers = self.subscribers.lock();
        let matching = subscribers
            .by_number
            .values()
            .filter(|subscriber| subscriber.tubes.contains(tube));
        matching.count() as u64
    }

    fn is_idle(&self) -> bool {
        self.subscribers.lock().by_number.is_empty()
    }

    /// Notifies whoever there is something for. `left` are jobs that somebody was notified of.
    fn notify_subscribers(
        &self,
        machine: &Machine,
        cluster_time: Timestamp,
        notified_jobs: &mut HashMap<JobId, Instant>,
        now: Instant,
    ) {
        notified_jobs.retain(|_, until| *until > now);
        let mut subscribers = self.subscribers.lock();
        let tubes = subscribers
            .by_number
            .values()
            .flat_map(|subscriber| &subscriber.tubes);
        let with_jobs: HashSet<TubeName> = tubes
            .collect::<HashSet<_>>()
            .into_iter()
            .filter(|tube| machine.deliverable_jobs(tube).next().is_some())
            .cloned()
            .collect();
        let mut to_notify = Vec::new();
        for (number, subscriber) in &subscribers.by_number {
            let has_job = subscriber.tubes.iter().any(|tube| {
                let job = with_jobs.contains(tube).then(|| {
                    machine
                        .deliverable_jobs(tube)
                        .find(|job| !notified_jobs.contains_key(job))
                });
                let job = job.flatten();
                job.is_some_and(|job| notified_jobs.insert(job, now + RENOTIFY_DELAY).is_none())
            });
            let deadline_soon_at = machine.deadline_soon_at(subscriber.session);
            if has_job
                || deadline_soon_at.is_some_and(|deadline_soon_at| deadline_soon_at <= cluster_time)
            {
                to_notify.push(*number);
            }
        }
        for number in to_notify {
            if let Some(subscriber) = subscribers.by_number.remove(&number) {
                // Gone this moment, perhaps: then the job is left to the next one soon.
                let _ = subscriber.sender.send(());
            }
        }
    }
}

/// Notifies, for as long as the process lives. Rests while nobody waits.
pub(crate) async fn run_notifier(context: Arc<NodeContext>, running: RunningParts) {
    let mut applied = running.consensus.applied();
    let mut notified_jobs = HashMap::new();
    loop {
        if context.sharding.notifier.is_idle() {
            context.sharding.notifier.wakeup.notified().await;
        }
        applied.borrow_and_update();
        let now = crate::now();
        let cluster_time = context.clock.estimate_at(now).unwrap_or_default();
        running.consensus.with_machine(|machine| {
            let cluster_time = cluster_time.max(machine.now());
            context.sharding.notifier.notify_subscribers(
                machine,
                cluster_time,
                &mut notified_jobs,
                now,
            );
        });
        let delay = match notified_jobs.is_empty() {
            true => DEADLINE_CHECK_INTERVAL,
            false => RENOTIFY_DELAY,
        };
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            () = context.sharding.notifier.wakeup.notified() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}
