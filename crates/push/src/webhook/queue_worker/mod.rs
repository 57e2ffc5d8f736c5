//! Pulls the messages of one queue, like any other worker, and delivers them to its webhook
//! receiver.
//!
//! Three things limit what is pulled: the circuit breaker, the throttle that adapts to an
//! overloaded receiver, and the node's capacity. Each delivery needs a permit. A queue has one
//! reserved permit, and takes further ones from a pool that all queues share.
//!
//! If the receiver works and several messages are ready, the worker pulls a batch. Otherwise it
//! waits for one message at a time.

mod in_flight;
mod release;

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, sleep},
};
use trellis_node::{DeliveredMessage, Worker};
use trellis_queue::{
    Protocol, WorkerInfo,
    managed::{PullCommand, QueuePosition, Settlement},
};
use trellis_types::{JobId, Seconds, TubeName, limits};

use self::release::release_after;
use super::{
    breaker::{CircuitBreaker, Permission},
    capacity::BatchReservation,
    config::{Endpoint, WebhookConfig},
    pacer::RetryPacer,
    shared::Shared,
    throttle::Throttle,
};

/// The time that a reservation allows for settling the message, in addition to the request timeout.
const SETTLE_MARGIN: Seconds = Seconds(5);
/// How long a pulled message may wait for memory. This time is taken from [`SETTLE_MARGIN`].
const MEMORY_WAIT: Duration = Duration::from_secs(1);
/// The delay between attempts to reach the cluster.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The number of messages at each end of a queue that are searched for untried ones.
const EXAMINED_MAX: usize = 5_000;
/// How often to check whether the queue's concurrency and rate limits allow another trial.
const LIMIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A node whose applied state is older than this pulls no batches. The leader may have suspended
/// the node. A waiting pull is then skipped, but a batch would still take messages that the node
/// cannot deliver.
const BATCH_LAG_MAX_MS: u64 = 500;

type ConfigUpdates = watch::Receiver<Option<Arc<WebhookConfig>>>;

/// Delivers messages from this node to one version of a queue's webhook consumer.
pub(crate) struct QueueWorker {
    queue: TubeName,
    shared: Arc<Shared>,
    pub(crate) breaker: Mutex<CircuitBreaker>,
    pub(crate) endpoint: Endpoint,
    /// How deliveries to the endpoint appear in the lists of workers and in the message history.
    identity: Arc<WorkerInfo>,
    /// The latest error since the last success.
    pub(crate) last_error: Mutex<Option<String>>,
    refusal_logged_at: Mutex<Option<Instant>>,
    /// The queue's count of finished messages at the latest failure.
    pub(crate) done_at_failure: Mutex<u64>,
    throttle: Mutex<Throttle>,
    pacer: Mutex<RetryPacer>,
    /// Notified when a delivery ends, which may allow another.
    finished: Notify,
    /// Notified when the receiver recovers, which ends the worker's pause early.
    recovered: Notify,
    /// One permit reserved for this queue, so that slow receivers of other queues cannot starve it.
    reserved_permit: Arc<Semaphore>,
    /// The permit for the message that is being pulled.
    next_permit: Mutex<Option<DeliveryPermit>>,
}

/// Capacity for one delivery.
struct DeliveryPermit {
    _permit: OwnedSemaphorePermit,
    /// Whether this is the queue's reserved permit rather than one from the shared pool.
    is_reserved: bool,
}

impl DeliveryPermit {
    fn reserved(permit: OwnedSemaphorePermit) -> Self {
        Self {
            _permit: permit,
            is_reserved: true,
        }
    }

    fn shared(permit: OwnedSemaphorePermit) -> Self {
        Self {
            _permit: permit,
            is_reserved: false,
        }
    }
}

/// The result of a pull.
struct Batch {
    /// The session that has reserved the messages. They return to the queue if it is dropped.
    session: Worker,
    messages: Vec<DeliveredMessage>,
    /// Whether the configuration changed during the pull. The pull was then canceled, and its
    /// session cannot wait again.
    is_outdated: bool,
}

impl QueueWorker {
    pub(crate) fn new(queue: TubeName, endpoint: Endpoint, shared: Arc<Shared>) -> Arc<Self> {
        let mut host = endpoint.url.host_str().unwrap_or_default().to_owned();
        host.truncate(host.floor_char_boundary(limits::WORKER_TEXT_BYTES_MAX));
        Arc::new(Self {
            identity: WorkerInfo::from_address(Protocol::Webhook, host),
            queue,
            shared,
            breaker: Mutex::default(),
            endpoint,
            last_error: Mutex::default(),
            refusal_logged_at: Mutex::default(),
            done_at_failure: Mutex::default(),
            throttle: Mutex::default(),
            pacer: Mutex::default(),
            finished: Notify::new(),
            recovered: Notify::new(),
            reserved_permit: Arc::new(Semaphore::new(1)),
            next_permit: Mutex::default(),
        })
    }

    /// Runs until the configuration becomes `None`. Deliveries in flight at that point still
    /// complete.
    pub(crate) async fn run(self: Arc<Self>, mut changes: ConfigUpdates) {
        // The remaining messages of the current round of trials. The next one is last.
        let mut trials = Vec::new();
        loop {
            let Some(config) = changes.borrow_and_update().clone() else {
                return;
            };
            if let Some(pause) = self.step(&config, &mut trials, &mut changes).await {
                tokio::select! {
                    () = sleep(pause) => {}
                    () = self.recovered.notified() => {}
                    _ = changes.changed() => {}
                }
            }
        }
    }

    /// Sends what the circuit breaker allows next, or returns how long to pause.
    async fn step(
        self: &Arc<Self>,
        config: &Arc<WebhookConfig>,
        trials: &mut Vec<(JobId, u32)>,
        changes: &mut ConfigUpdates,
    ) -> Option<Duration> {
        if self.throttle.lock().available() == 0 {
            tokio::select! {
                () = self.finished.notified() => {}
                _ = changes.changed() => {}
            }
            return None;
        }
        let (data_plane, now) = (&self.shared.data_plane, Instant::now());
        if self.breaker.lock().is_retry_after_active(now) {
            trials.clear();
        }
        while let Some(&(job, attempts)) = trials.last() {
            let state = data_plane.with_machine(|machine| {
                // Skip the message if another node has tried it since it was chosen.
                machine
                    .message(job)
                    .filter(|message| message.attempt == attempts && message.queue == self.queue)?;
                machine
                    .is_eligible(job)
                    .then(|| machine.would_reserve(std::slice::from_ref(&self.queue)))
            });
            match state.flatten() {
                None => drop(trials.pop()),
                Some(false) => return Some(LIMIT_POLL_INTERVAL),
                Some(true) => {
                    let pause = self.send_next(config, Some(job), changes).await;
                    // After a pause the message stays on the list, because another node may have
                    // just used up the queue's limit.
                    if pause.is_none() {
                        trials.pop();
                    }
                    return pause;
                }
            }
        }
        let permission = self.breaker.lock().permission(now);
        *trials = match permission {
            Permission::Wait(until) => return Some(until - now),
            Permission::All => Vec::new(),
            Permission::Trials(limit) => self.trial_candidates(limit),
        };
        if trials.is_empty() {
            if let ControlFlow::Break(pause) = self.send_batch(config, changes).await {
                return pause;
            }
            return self.send_next(config, None, changes).await;
        }
        self.breaker.lock().start_round(now);
        None
    }

    /// Returns the messages for a round of trials, with their attempt counts. The next one to try
    /// is last.
    fn trial_candidates(&self, limit: usize) -> Vec<(JobId, u32)> {
        let found = self.shared.data_plane.with_machine(|machine| {
            let mut all = machine.delivery_candidates(&self.queue);
            let front: Vec<_> = all.by_ref().take(EXAMINED_MAX).collect();
            let back: Vec<_> = all.rev().take(EXAMINED_MAX).collect();
            front
                .into_iter()
                .chain(back.into_iter().rev())
                .collect::<Vec<_>>()
        });
        let mut trials = self
            .breaker
            .lock()
            .choose_trials(found.unwrap_or_default(), limit);
        trials.reverse();
        trials
    }

    /// Pulls as many ready messages as this node has capacity for, and starts their deliveries. It
    /// does not wait for messages, because it holds capacity that other queues may need.
    ///
    /// Returns `Continue` if there was no batch to send, and otherwise `Break` with the time for
    /// which to pause, if any.
    async fn send_batch(
        self: &Arc<Self>,
        config: &Arc<WebhookConfig>,
        changes: &mut ConfigUpdates,
    ) -> ControlFlow<Option<Duration>> {
        drop(self.next_permit.lock().take());
        let Some(mut reservation) = self.reserve_batch(config) else {
            return ControlFlow::Continue(());
        };
        let pull = PullCommand {
            messages_max: reservation.messages(),
            bytes_max: reservation.bytes_max(),
            wait: Some(Seconds(0)),
            ..self.single_pull(config)
        };
        let batch = match self.pull(pull, changes).await {
            Ok(batch) => batch,
            Err(pause) => return ControlFlow::Break(pause),
        };
        if batch.messages.is_empty() && !batch.is_outdated {
            self.shared.reuse_session(batch.session);
            return ControlFlow::Continue(());
        }
        // The receiver may have sent `Retry-After` during the pull, in which case the batch is
        // released. Other failures do not release it, because that would use up attempt numbers and
        // the rate limit.
        let is_paused = self.breaker.lock().is_retry_after_active(Instant::now());
        if is_paused || batch.is_outdated || !self.is_current(config) {
            return ControlFlow::Break(self.release_all(batch).await);
        }
        let Some(permits) = reservation.split(
            batch
                .messages
                .iter()
                .map(|delivered| delivered.message.body_bytes),
        ) else {
            // A message that exceeds `bytes_max` arrives alone, and has to wait for more memory. It
            // prefers the reserved permit, because slow receivers of other queues may hold the
            // shared memory.
            let reserved = Arc::clone(&self.reserved_permit).try_acquire_owned().ok();
            let shared = reservation.into_delivery().map(DeliveryPermit::shared);
            *self.next_permit.lock() = reserved.map(DeliveryPermit::reserved).or(shared);
            return ControlFlow::Break(self.start_single(batch, None, config, changes).await);
        };
        let permits = permits
            .into_iter()
            .map(|(permit, memory)| (Some(DeliveryPermit::shared(permit)), memory));
        self.start_deliveries(
            batch.session,
            batch.messages.into_iter().zip(permits),
            config,
        );
        ControlFlow::Break(None)
    }

    /// Reserves capacity for a batch, if several messages can start and the receiver is known to
    /// work. Otherwise messages are pulled one by one, so that the breaker opens before many of
    /// them have failed.
    fn reserve_batch(&self, config: &WebhookConfig) -> Option<BatchReservation> {
        let available = self.throttle.lock().available();
        let allowed =
            Some(self.breaker.lock().batch_max().min(available)).filter(|max| *max > 1)?;
        let now = self.shared.data_plane.cluster_time()?;
        let wanted = self.shared.data_plane.with_machine(|machine| {
            let is_behind = now.ms_since(machine.now()) > BATCH_LAG_MAX_MS;
            if is_behind || !machine.would_reserve(std::slice::from_ref(&self.queue)) {
                return None;
            }
            let ready = machine.tube(&self.queue, machine.now())?.ready;
            let concurrency = machine.settings(&self.queue)?.0.policy.concurrency;
            Some(concurrency.map_or(ready, |limit| ready.min(limit.into())))
        })??;
        // Limit the batch to the connection pool's size. A larger one would open and close
        // connections each time.
        let pooled = self.shared.sender.pool_size(config) as u64;
        self.shared
            .capacity
            .try_reserve_batch(wanted.min(allowed).min(pooled))
    }

    /// Pulls the `trial` message, or waits for any message, and starts its delivery. Returns a
    /// duration if the caller should pause.
    async fn send_next(
        self: &Arc<Self>,
        config: &Arc<WebhookConfig>,
        trial: Option<JobId>,
        changes: &mut ConfigUpdates,
    ) -> Option<Duration> {
        drop(self.next_permit.lock().take());
        let (reserved, shared) = (
            Arc::clone(&self.reserved_permit),
            Arc::clone(&self.shared.capacity.deliveries),
        );
        let permit = tokio::select! {
            biased;
            permit = reserved.acquire_owned() => permit.map(DeliveryPermit::reserved),
            permit = shared.acquire_owned() => permit.map(DeliveryPermit::shared),
            _ = changes.changed() => return None,
        };
        *self.next_permit.lock() = permit.ok();
        let pull = PullCommand {
            wait: trial.map(|_| Seconds(0)),
            only_message: trial,
            ..self.single_pull(config)
        };
        let batch = match self.pull(pull, changes).await {
            Ok(batch) => batch,
            Err(pause) => return pause,
        };
        if batch.messages.is_empty() {
            return (!batch.is_outdated)
                .then_some(trial.map_or(RETRY_DELAY, |_| LIMIT_POLL_INTERVAL));
        }
        self.start_single(batch, trial, config, changes).await
    }

    /// Starts the delivery of a single message with [`Self::next_permit`], once there is memory for
    /// its body.
    async fn start_single(
        self: &Arc<Self>,
        batch: Batch,
        trial: Option<JobId>,
        config: &Arc<WebhookConfig>,
        changes: &mut ConfigUpdates,
    ) -> Option<Duration> {
        let body_bytes = batch.messages.first()?.message.body_bytes;
        let is_reserved = self
            .next_permit
            .lock()
            .as_ref()
            .is_some_and(|permit| permit.is_reserved);
        let memory = self.shared.capacity.acquire_bytes(body_bytes, is_reserved);
        let Ok(Some(memory)) = tokio::time::timeout(MEMORY_WAIT, memory).await else {
            // Release the message, because another node may have memory for it. Then wait for
            // memory here, because pulling again sooner would only use up attempt numbers.
            let pause = self.release_all(batch).await;
            drop(self.next_permit.lock().take());
            pause?;
            tokio::select! {
                _ = self.shared.capacity.acquire_bytes(body_bytes, is_reserved) => {}
                _ = self.reserved_permit.acquire(), if !is_reserved => {}
                _ = changes.changed() => return None,
            }
            return Some(LIMIT_POLL_INTERVAL);
        };
        if batch.is_outdated || !self.is_current(config) {
            return self.release_all(batch).await;
        }
        let now = Instant::now();
        if trial.is_none() && matches!(self.breaker.lock().permission(now), Permission::Trials(_)) {
            self.breaker.lock().start_round(now);
        }
        let permits = [(self.next_permit.lock().take(), memory)];
        self.start_deliveries(
            batch.session,
            batch.messages.into_iter().zip(permits),
            config,
        );
        None
    }

    /// Builds a pull that waits for one message.
    fn single_pull(&self, config: &WebhookConfig) -> PullCommand {
        PullCommand {
            tube: self.queue.clone(),
            messages_max: 1,
            bytes_max: limits::PULLED_BYTES_MAX,
            timeout: Some(Seconds(config.timeout.0.saturating_add(SETTLE_MARGIN.0))),
            wait: None,
            provisional_after: None,
            only_message: None,
            consecutive: false,
            lease: false,
            worker: Some(self.identity.clone()),
            idempotency_key: None,
        }
    }

    /// Runs a pull, and cancels it if the configuration changes. An error carries the pause before
    /// the next attempt, if one is needed.
    async fn pull(
        &self,
        pull: PullCommand,
        changes: &mut ConfigUpdates,
    ) -> Result<Batch, Option<Duration>> {
        let session = self.shared.session().ok_or(Some(RETRY_DELAY))?;
        let mut is_outdated = false;
        let config_change = async {
            let _ = changes.changed().await;
            is_outdated = true;
        };
        // The pull fails if the queue has been deleted or this node is closing its sessions.
        let (Some(session), Ok(messages)) = session.pull(pull, config_change).await else {
            // If the node has closed this session, it has closed the idle ones too.
            self.shared.close_idle_sessions();
            return Err((!is_outdated).then_some(RETRY_DELAY));
        };
        Ok(Batch {
            session,
            messages,
            is_outdated,
        })
    }

    /// Whether `config` matches the applied state. After a pull, that state includes every change
    /// that was acknowledged before the pulled messages were sent to the queue.
    fn is_current(&self, config: &WebhookConfig) -> bool {
        self.shared.config(&self.queue).as_ref() == Some(config)
    }

    /// Returns the messages to the queue unsent. Returns a pause for the worker, unless a new
    /// configuration is waiting for it.
    async fn release_all(&self, mut batch: Batch) -> Option<Duration> {
        let items = batch.messages.iter().map(|delivered| Settlement {
            job: delivered.message.job,
            attempt: delivered.message.attempt,
            disposition: release_after(Duration::ZERO, QueuePosition::Default),
            response: None,
        });
        if !batch.messages.is_empty() {
            self.settle(&mut batch.session, items.collect()).await;
        }
        (!batch.is_outdated).then_some(RETRY_DELAY)
    }
}
