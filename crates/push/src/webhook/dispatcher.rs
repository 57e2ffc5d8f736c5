//! Runs a worker for every queue that has a webhook consumer.
//!
//! Every node does this, without an election. Each node pulls messages like any other worker, so
//! the nodes share the load and the limits of a queue apply to all of them together.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};
use trellis_node::{Node, time};
use trellis_queue::managed::QueueConfig;
use trellis_types::TubeName;

use super::{
    capacity::Capacity, config::WebhookConfig, delivery::WebhookClient, queue_worker::QueueWorker,
    shared::Shared,
};
use crate::{
    metrics::PushMetrics,
    outgoing::{self, OutgoingMode},
};

/// The interval between checks for changed queue settings.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts, reconfigures and stops the queue workers of this node.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    shared: Arc<Shared>,
    workers: Arc<Mutex<BTreeMap<TubeName, WorkerHandle>>>,
}

struct WorkerHandle {
    queue_worker: Arc<QueueWorker>,
    /// The settings from which `config` was parsed. Their annotations share their memory with the
    /// state machine's.
    settings: QueueConfig,
    /// Sends the parsed configuration to the worker, or `None` to stop it. It is shared rather than
    /// cloned, because the memory limit allows for only one parsed copy.
    config: watch::Sender<Option<Arc<WebhookConfig>>>,
}

impl Dispatcher {
    pub(crate) fn new(
        node: Node,
        sender: WebhookClient,
        metrics: PushMetrics,
        capacity: Capacity,
    ) -> Self {
        Self {
            shared: Arc::new(Shared::new(node, sender, metrics, capacity)),
            workers: Arc::default(),
        }
    }

    /// Follows the queue settings until `stop` is set, then stops the workers and waits for
    /// deliveries in flight.
    pub(crate) async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut last_versions = Vec::new();
        while !*stop.borrow_and_update() {
            if let Some(queues) = self.changed_queues(&mut last_versions) {
                self.reconcile(queues);
            }
            let blocked = i64::try_from(self.blocked_count()).unwrap_or(i64::MAX);
            self.shared.metrics.open_breakers.set(blocked);
            let _ = tokio::time::timeout_at(time::next_tick(POLL_INTERVAL), stop.changed()).await;
        }
        self.reconcile(BTreeMap::new());
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }

    /// Returns the settings of every queue that may have an active webhook, or `None` if their
    /// versions and the pause switch are unchanged since the last call.
    fn changed_queues(
        &self,
        last_versions: &mut Vec<u64>,
    ) -> Option<BTreeMap<TubeName, QueueConfig>> {
        let cluster_id = self.shared.node.cluster().cluster_id().unwrap_or_default();
        let found = self.shared.data_plane.with_machine(|machine| {
            let is_paused = outgoing::mode(machine, &cluster_id) != OutgoingMode::On;
            let versions = machine
                .queues_with_consumers()
                .map(|(_, queue)| queue.version);
            let versions: Vec<u64> = versions.chain([u64::from(is_paused)]).collect();
            if *last_versions == versions {
                return None;
            }
            *last_versions = versions;
            let with_consumer = machine.queues_with_consumers().filter(|_| !is_paused);
            let with_consumer = with_consumer.map(|(name, queue)| (name.clone(), queue.clone()));
            Some(with_consumer.collect::<Vec<_>>())
        });
        Some(found??.into_iter().collect())
    }

    /// Starts, reconfigures and stops workers to match `queues`. Only changed settings are parsed,
    /// one at a time, because all of them together can take 60 MB.
    fn reconcile(&self, mut queues: BTreeMap<TubeName, QueueConfig>) {
        let mut workers = self.workers.lock();
        workers.retain(|name, handle| {
            let Some(settings) = queues.remove(name) else {
                handle.config.send_replace(None);
                return false;
            };
            if settings == handle.settings {
                return true;
            }
            match WebhookConfig::from_queue(&settings) {
                Some(new) if new.endpoint == handle.queue_worker.endpoint => {
                    handle.settings = settings;
                    handle.config.send_if_modified(|config| {
                        let is_new = config.as_deref() != Some(&new);
                        if is_new {
                            *config = Some(Arc::new(new));
                        }
                        is_new
                    });
                    true
                }
                _ => {
                    // A new version of the consumer gets a new worker, with a closed breaker.
                    queues.insert(name.clone(), settings);
                    handle.config.send_replace(None);
                    false
                }
            }
        });
        for (name, settings) in queues {
            let Some(new) = WebhookConfig::from_queue(&settings) else {
                continue;
            };
            let queue_worker =
                QueueWorker::new(name.clone(), new.endpoint.clone(), Arc::clone(&self.shared));
            let (config, receiver) = watch::channel(Some(Arc::new(new)));
            let running = Arc::clone(&queue_worker).run(receiver);
            drop(self.shared.tasks.spawn(running));
            let handle = WorkerHandle {
                queue_worker,
                settings,
                config,
            };
            workers.insert(name, handle);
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
        let remaining = until.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then_some(remaining)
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

    pub(crate) fn done_at_failure(&self, queue: &TubeName) -> Option<u64> {
        Some(
            *self
                .workers
                .lock()
                .get(queue)?
                .queue_worker
                .done_at_failure
                .lock(),
        )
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
