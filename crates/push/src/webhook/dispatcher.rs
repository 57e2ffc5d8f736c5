//! Runs a worker for every queue that has a webhook consumer.
//!
//! Every node does this, without an election. Each node pulls messages like any other worker, so the nodes
//! share the load and the limits of a queue apply to all of them together.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};
use tokio_util::task::TaskTracker;
use trellis_node::{Core, Node, Worker};

use trellis_types::TubeName;

use super::{
    capacity::Capacity, config::WebhookConfig, delivery::Sender, queue_worker::QueueWorker,
};
use crate::{
    metrics::PushMetrics,
    outgoing::{self, Outgoing},
};

/// The interval between checks for changed queue settings.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The state that all queue workers share.
pub(crate) struct Shared {
    pub(crate) core: Core,
    node: Node,
    pub(crate) sender: Sender,
    pub(crate) capacity: Capacity,
    pub(crate) metrics: PushMetrics,
    /// All tasks that pull or deliver messages.
    pub(crate) tasks: TaskTracker,
    /// Idle sessions. All queues share one pool, because sessions count against the limit on HTTP requests.
    pub(crate) idle: Mutex<Vec<Worker>>,
}

impl Shared {
    /// Returns the locally applied configuration of a queue, or `None` if nothing may be sent.
    pub(crate) fn config(&self, name: &TubeName) -> Option<WebhookConfig> {
        let cluster = self.node.members().cluster().unwrap_or_default();
        let queue = self.core.look(|machine| {
            let (queue, _) = machine.settings(name)?;
            (outgoing::state(machine, &cluster) == Outgoing::On).then(|| queue.clone())
        });
        WebhookConfig::of(&queue??)
    }
}

/// Starts, reconfigures and stops the queue workers of this node.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    shared: Arc<Shared>,
    workers: Arc<Mutex<BTreeMap<TubeName, WorkerHandle>>>,
}

struct WorkerHandle {
    queue_worker: Arc<QueueWorker>,
    config: watch::Sender<Option<WebhookConfig>>,
}

impl Dispatcher {
    pub(crate) fn new(node: Node, sender: Sender, metrics: PushMetrics, memory_bytes: u64) -> Self {
        let shared = Shared {
            core: node.core().clone(),
            node,
            sender,
            capacity: Capacity::new(memory_bytes),
            metrics,
            tasks: TaskTracker::new(),
            idle: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            workers: Arc::default(),
        }
    }

    /// Follows the queue settings until `stop` is set, then stops the workers and waits for deliveries in
    /// flight.
    pub(crate) async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut seen = Vec::new();
        while !*stop.borrow_and_update() {
            if let Some(configs) = self.changed_configs(&mut seen) {
                self.reconcile(configs);
            }
            let blocked = i64::try_from(self.blocked_count()).unwrap_or(i64::MAX);
            self.shared.metrics.resting.set(blocked);
            let _ = tokio::time::timeout(POLL_INTERVAL, stop.changed()).await;
        }
        self.reconcile(BTreeMap::new());
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }

    /// Returns the configuration of every active webhook, or `None` if the versions that it depends on still
    /// equal `seen`.
    fn changed_configs(&self, seen: &mut Vec<u64>) -> Option<BTreeMap<TubeName, WebhookConfig>> {
        let cluster = self.shared.node.members().cluster().unwrap_or_default();
        let found = self.shared.core.look(|machine| {
            let is_paused = outgoing::state(machine, &cluster) != Outgoing::On;
            let versions = machine.noted().map(|(_, queue)| queue.version);
            let versions: Vec<u64> = versions.chain([u64::from(is_paused)]).collect();
            if *seen == versions {
                return None;
            }
            *seen = versions;
            let noted = machine.noted().filter(|_| !is_paused);
            let noted = noted.map(|(name, queue)| (name.clone(), queue.clone()));
            Some(noted.collect::<Vec<_>>())
        });
        let configs = found??.into_iter();
        let configs = configs.filter_map(|(name, queue)| Some((name, WebhookConfig::of(&queue)?)));
        Some(configs.collect())
    }

    fn reconcile(&self, mut configs: BTreeMap<TubeName, WebhookConfig>) {
        let mut workers = self.workers.lock();
        workers.retain(|queue, handle| match configs.remove(queue) {
            Some(new) if new.endpoint == handle.queue_worker.endpoint => {
                handle.config.send_if_modified(|config| {
                    let is_new = config.as_ref() != Some(&new);
                    *config = Some(new);
                    is_new
                });
                true
            }
            other => {
                // A new version of the consumer gets a new worker, with a closed breaker.
                configs.extend(other.map(|new| (queue.clone(), new)));
                handle.config.send_replace(None);
                false
            }
        });
        for (queue, new) in configs {
            let queue_worker = QueueWorker::new(
                queue.clone(),
                new.endpoint.clone(),
                Arc::clone(&self.shared),
            );
            let (config, receiver) = watch::channel(Some(new));
            let running = Arc::clone(&queue_worker).run(receiver);
            drop(self.shared.tasks.spawn(running));
            workers.insert(
                queue,
                WorkerHandle {
                    queue_worker,
                    config,
                },
            );
        }
    }

    /// Returns how much longer the circuit breaker of a queue blocks deliveries.
    pub(crate) fn blocked_for(&self, queue: &TubeName) -> Option<Duration> {
        let workers = self.workers.lock();
        let until = workers
            .get(queue)?
            .queue_worker
            .breaker
            .lock()
            .open_until()?;
        let left = until.saturating_duration_since(Instant::now());
        (!left.is_zero()).then_some(left)
    }

    pub(crate) fn last_error(&self, queue: &TubeName) -> Option<String> {
        self.workers
            .lock()
            .get(queue)?
            .queue_worker
            .last_error
            .lock()
            .clone()
    }

    /// Counts the queues whose circuit breaker currently blocks deliveries.
    fn blocked_count(&self) -> usize {
        let now = Instant::now();
        let workers = self.workers.lock();
        let until = workers
            .values()
            .map(|handle| handle.queue_worker.breaker.lock().open_until());
        until.flatten().filter(|until| *until > now).count()
    }
}
