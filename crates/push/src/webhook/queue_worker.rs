//! Pulls the messages of one queue, like any other worker, and delivers them to its webhook receiver.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, sleep},
};
use trellis_api::trace::{TRACEPARENT, is_traceparent};
use trellis_node::{CommandError, Delivered, Unanswered, Worker, load_body};
use trellis_queue::{
    LEVEL_3, Machine, Protocol, WorkerInfo,
    managed::{End, Order, Pull, Settle, Settling, WebhookResponse},
};
use trellis_types::{JobId, Seconds, TubeName, limits};

use super::{
    breaker::{CircuitBreaker, Failure, Permission},
    config::{Endpoint, WebhookConfig},
    delivery::{DeliveryOutcome, WebhookRequest},
    dispatcher::Shared,
    redact,
    stall::detect_stall,
};
use crate::notes::stop_consumer;

/// The time that a lease allows for settling the message, in addition to the request timeout.
const SETTLE_MARGIN: Seconds = Seconds(5);
/// How long a pulled message may wait for memory. This is part of [`SETTLE_MARGIN`].
const MEMORY_WAIT: Duration = Duration::from_secs(1);
/// The delay between attempts to reach the cluster.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The maximum number of attempts to settle a message.
const SETTLE_ATTEMPTS: usize = 3;
/// The maximum number of idle sessions that a node keeps for reuse.
const IDLE_WORKERS_MAX: usize = 256;
/// The number of messages at each end of a queue that are searched for untried ones.
const EXAMINED_MAX: usize = 5_000;
/// The interval between checks whether the limits of a queue allow another trial.
const LIMIT_POLL: Duration = Duration::from_millis(20);

type ConfigUpdates = watch::Receiver<Option<Arc<WebhookConfig>>>;

/// Delivers messages from this node to one version of a queue's webhook consumer.
pub(crate) struct QueueWorker {
    queue: TubeName,
    shared: Arc<Shared>,
    pub(crate) breaker: Mutex<CircuitBreaker>,
    pub(crate) endpoint: Endpoint,
    /// How deliveries to the endpoint appear in lists of workers and in history.
    identity: Arc<WorkerInfo>,
    /// The latest error since the last success.
    pub(crate) last_error: Mutex<Option<String>>,
    /// The queue's count of finished messages at the latest failure.
    pub(crate) done_at_failure: Mutex<u64>,
    /// Ends a pause when the breaker closes.
    recovered: Notify,
    /// One permit reserved for this queue, so that slow receivers of other queues cannot starve it.
    reserved: Arc<Semaphore>,
    /// The permit for the message that is being pulled.
    next_permit: Mutex<Option<DeliveryPermit>>,
}

/// Capacity for one delivery.
struct DeliveryPermit {
    _permit: OwnedSemaphorePermit,
    /// Whether this is the queue's reserved permit rather than one from the shared pool.
    is_reserved: bool,
}

impl QueueWorker {
    pub(crate) fn new(queue: TubeName, endpoint: Endpoint, shared: Arc<Shared>) -> Arc<Self> {
        let mut host = endpoint.url.host_str().unwrap_or_default().to_owned();
        host.truncate(host.floor_char_boundary(limits::WORKER_TEXT_BYTES_MAX));
        Arc::new(Self {
            identity: WorkerInfo::at(Protocol::Webhook, host),
            queue,
            shared,
            breaker: Mutex::default(),
            endpoint,
            last_error: Mutex::default(),
            done_at_failure: Mutex::default(),
            recovered: Notify::new(),
            reserved: Arc::new(Semaphore::new(1)),
            next_permit: Mutex::default(),
        })
    }

    /// Runs until the configuration becomes `None`. Deliveries in flight at that point still complete.
    pub(crate) async fn run(self: Arc<Self>, mut changes: ConfigUpdates) {
        // Messages of the current round of trials; the next one is last.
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
        config: &WebhookConfig,
        trials: &mut Vec<(JobId, u32)>,
        changes: &mut ConfigUpdates,
    ) -> Option<Duration> {
        let (core, now) = (&self.shared.core, Instant::now());
        if self.breaker.lock().is_retry_after_active(now) {
            trials.clear();
        }
        while let Some(&(job, attempts)) = trials.last() {
            let state = core.look(|machine| {
                // Another node may have tried it since.
                machine
                    .message(job)
                    .filter(|it| it.attempt == attempts && it.queue == self.queue)?;
                machine
                    .is_candidate(job)
                    .then(|| machine.would_reserve(std::slice::from_ref(&self.queue)))
            });
            match state.flatten() {
                None => drop(trials.pop()),
                Some(false) => return Some(LIMIT_POLL),
                Some(true) => {
                    let pause = self.send_next(config, Some(job), changes).await;
                    // It stays on the list if another node has just used up the queue's limit.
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
            return self.send_next(config, None, changes).await;
        }
        self.breaker.lock().start_round(now);
        None
    }

    /// Returns the messages for a round of trials, with their attempt counts. The next one to try is last.
    fn trial_candidates(&self, limit: usize) -> Vec<(JobId, u32)> {
        let found = self.shared.core.look(|machine| {
            let mut all = machine.candidates(&self.queue);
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

    /// Pulls the `trial` message, or waits for any message, and starts its delivery. Returns a duration if
    /// the caller should pause.
    async fn send_next(
        self: &Arc<Self>,
        config: &WebhookConfig,
        trial: Option<JobId>,
        changes: &mut ConfigUpdates,
    ) -> Option<Duration> {
        drop(self.next_permit.lock().take());
        let (reserved, shared) = (
            Arc::clone(&self.reserved),
            Arc::clone(&self.shared.capacity.deliveries),
        );
        let (permit, is_reserved) = tokio::select! {
            biased;
            permit = reserved.acquire_owned() => (permit, true),
            permit = shared.acquire_owned() => (permit, false),
            _ = changes.changed() => return None,
        };
        *self.next_permit.lock() = permit.ok().map(|permit| DeliveryPermit {
            _permit: permit,
            is_reserved,
        });
        let idle = self.shared.idle.lock().pop();
        let worker = match idle {
            Some(worker) => worker,
            None => match self.shared.core.worker() {
                Ok(worker) => worker,
                Err(_) => return Some(RETRY_DELAY),
            },
        };
        let pull = Pull {
            tube: self.queue.clone(),
            max: 1,
            bytes_max: limits::PULLED_BYTES_MAX,
            timeout: Some(Seconds(config.timeout.0.saturating_add(SETTLE_MARGIN.0))),
            wait: trial.map(|_| Seconds(0)),
            // Below level 3 a trial gets whichever message is next.
            only: trial.filter(|_| self.shared.core.look(Machine::feature_level) >= Some(LEVEL_3)),
            lease: false,
            worker: Some(self.identity.clone()),
            request: None,
        };
        let mut config_changed = false;
        let config_change = async {
            let _ = changes.changed().await;
            config_changed = true;
        };
        let (worker, pulled) = worker.pull(pull, config_change).await;
        // The pull fails if the queue has been deleted or this node is closing its sessions.
        let (Some(mut worker), Ok(mut delivered)) = (worker, pulled) else {
            // If this session has ended, so have the idle ones.
            drop(std::mem::take(&mut *self.shared.idle.lock()));
            return (!config_changed).then_some(RETRY_DELAY);
        };
        let Some(delivered) = delivered.pop() else {
            return (!config_changed).then_some(trial.map_or(RETRY_DELAY, |_| LIMIT_POLL));
        };
        let lease = (delivered.message.job, delivered.message.attempt);
        let body_bytes = delivered.message.body_bytes;
        let is_reserved = self
            .next_permit
            .lock()
            .as_ref()
            .is_some_and(|it| it.is_reserved);
        let memory = self.shared.capacity.acquire_bytes(body_bytes, is_reserved);
        let Ok(Some(memory)) = tokio::time::timeout(MEMORY_WAIT, memory).await else {
            // Another node may have room. Pulling again before this one has would only use up attempt numbers.
            self.settle(
                &mut worker,
                lease,
                release(Duration::ZERO, Order::Own),
                None,
            )
            .await;
            drop((worker, delivered));
            drop(self.next_permit.lock().take());
            if config_changed {
                return None;
            }
            tokio::select! {
                _ = self.shared.capacity.acquire_bytes(body_bytes, is_reserved) => {}
                _ = self.reserved.acquire(), if !is_reserved => {}
                _ = changes.changed() => return None,
            }
            return Some(LIMIT_POLL);
        };
        // This node has applied the pull, and so every change that was acknowledged before the message was sent.
        if config_changed || self.shared.config(&self.queue).as_ref() != Some(config) {
            self.settle(
                &mut worker,
                lease,
                release(Duration::ZERO, Order::Own),
                None,
            )
            .await;
            return (!config_changed).then_some(RETRY_DELAY);
        }
        let now = Instant::now();
        if trial.is_none() && matches!(self.breaker.lock().permission(now), Permission::Trials(_)) {
            self.breaker.lock().start_round(now);
        }
        let permit = self.next_permit.lock().take();
        let delivery = Arc::clone(self).deliver(worker, delivered, config.clone(), permit, memory);
        drop(self.shared.tasks.spawn(delivery));
        None
    }

    async fn deliver(
        self: Arc<Self>,
        mut worker: Worker,
        delivered: Delivered,
        config: WebhookConfig,
        permit: Option<DeliveryPermit>,
        memory: OwnedSemaphorePermit,
    ) {
        let _in_flight = InFlight {
            queue_worker: &self,
            permit,
        };
        let Delivered { message, body, .. } = delivered;
        let lease = (message.job, message.attempt);
        let started = Instant::now();
        let Ok(body) = load_body(body).await else {
            // The local disk is failing. Another node can deliver its copy of the message.
            return;
        };
        let timeout = Duration::from_secs(config.timeout.0.into());
        let mut labels = message.labels.into_iter();
        let trace = labels.find(|(name, value)| name == TRACEPARENT && is_traceparent(value));
        let webhook = WebhookRequest {
            job: message.job,
            attempt: message.attempt,
            queue: self.queue.clone(),
            body,
            trace: trace.map(|(_, value)| value),
            url: config.endpoint.url,
            secrets: config.secrets,
            headers: config.headers,
            id_prefix: config.id_prefix,
            timeout,
            now: self.shared.core.wall_ms() / 1_000,
        };
        let ((outcome, status), was_stalled) = detect_stall(self.shared.sender.send(webhook)).await;
        drop(memory);
        self.shared.metrics.delivered(&outcome, started.elapsed());
        let error = match &outcome {
            DeliveryOutcome::Failed { error, .. } | DeliveryOutcome::Refused(error) => {
                error[..error.floor_char_boundary(limits::ERROR_BYTES_MAX)].to_owned()
            }
            _ => String::new(),
        };
        let end = match outcome {
            DeliveryOutcome::Failed { .. } if was_stalled && started.elapsed() >= timeout => {
                release(Duration::ZERO, Order::Own)
            }
            outcome => {
                self.settlement_for(message.job, started, message.failures > 0, outcome)
                    .await
            }
        };
        let response = WebhookResponse {
            status,
            // A failure has its own copy.
            error: if matches!(end, End::Release { .. }) {
                error
            } else {
                String::new()
            },
        };
        if self.settle(&mut worker, lease, end, Some(response)).await {
            let mut idle = self.shared.idle.lock();
            if idle.len() < IDLE_WORKERS_MAX {
                idle.push(worker);
            }
        }
    }

    /// Records the outcome of a delivery and decides how to settle the message.
    async fn settlement_for(
        &self,
        job: JobId,
        sent: Instant,
        is_retry: bool,
        outcome: DeliveryOutcome,
    ) -> End {
        let (core, queue) = (&self.shared.core, &self.queue);
        if outcome == DeliveryOutcome::Done {
            self.record_success(job, sent);
            return End::Done;
        }
        // A follower may not have applied an acknowledged change of the consumer yet.
        let is_current = core.catch_up().await.is_ok();
        let settings = core.look(|machine| {
            machine
                .settings(queue)
                .map(|(queue, totals)| (queue.clone(), totals.done))
        });
        let config = settings
            .flatten()
            .and_then(|(queue, done)| Some((WebhookConfig::of(&queue)?, done)));
        let Some((config, done)) =
            config.filter(|(config, _)| is_current && config.endpoint == self.endpoint)
        else {
            return release(Duration::ZERO, Order::Own);
        };
        *self.done_at_failure.lock() = done;
        match outcome {
            DeliveryOutcome::Done => End::Done,
            DeliveryOutcome::Rejected { error } => {
                self.record_success(job, sent);
                End::Dead { error }
            }
            DeliveryOutcome::Failed { error, pause, kind } => {
                *self.last_error.lock() = Some(error.clone());
                let failure = Failure {
                    job,
                    sent,
                    is_retry,
                    kind,
                    retry_after: pause,
                    done,
                };
                let mut breaker = self.breaker.lock();
                let was_open = breaker.open_until().is_some();
                let excused = breaker.record_failure(failure, config.outage_grace, Instant::now());
                match (was_open, breaker.open_until().is_some()) {
                    (false, true) => {
                        let error = redact::for_log(&error);
                        tracing::warn!(%queue, error, "the webhook receiver is failing; circuit breaker opened")
                    }
                    (true, false) => self.recovered.notify_one(),
                    _ => {}
                }
                match excused {
                    // The next trial is then another message, unless that has to wait for this one.
                    Some(delay) if was_open && !config.ordered => release(delay, Order::Back),
                    Some(delay) => release(delay, Order::Own),
                    None => End::Fail {
                        delay_ms: ms(pause.unwrap_or_default()),
                        error,
                    },
                }
            }
            DeliveryOutcome::Refused(why) => {
                tracing::warn!(%queue, why, "webhook not sent");
                self.open_breaker(why)
            }
            DeliveryOutcome::Gone => {
                let why = "the receiver responded with 410 Gone";
                let end = self.open_breaker(why.to_owned());
                tracing::warn!(%queue, why, "webhook delivery stopped until the consumer is set again");
                stop_consumer(core, queue, &self.endpoint, why).await;
                end
            }
        }
    }

    fn record_success(&self, job: JobId, sent: Instant) {
        self.breaker.lock().record_success(job, sent);
        if self.last_error.lock().take().is_some() {
            self.recovered.notify_one();
        }
    }

    /// Opens the breaker for an error that the message did not cause.
    fn open_breaker(&self, error: String) -> End {
        *self.last_error.lock() = Some(error);
        let (mut breaker, now) = (self.breaker.lock(), Instant::now());
        breaker.open(Duration::ZERO, now);
        release(breaker.open_until().unwrap_or(now) - now, Order::Own)
    }

    /// Settles a message. Returns false if the result is unknown, in which case the session cannot be reused.
    async fn settle(
        &self,
        worker: &mut Worker,
        (job, attempt): (JobId, u32),
        end: End,
        response: Option<WebhookResponse>,
    ) -> bool {
        let settle = Settle {
            tube: self.queue.clone(),
            items: vec![Settling {
                job,
                attempt,
                end,
                response,
            }],
        };
        for _ in 0..SETTLE_ATTEMPTS {
            match worker.settle(settle.clone()).await {
                Ok(_) | Err(CommandError::Refused(_)) => return true,
                Err(CommandError::Unanswered(Unanswered::NoMajority)) => {}
                Err(_) => return false,
            }
        }
        false
    }
}

/// Returns the message to the queue with a delay, without counting a failure.
fn release(pause: Duration, order: Order) -> End {
    End::Release {
        delay_ms: ms(pause),
        order,
        priority: None,
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Holds the permit of a delivery until it ends for any reason.
struct InFlight<'a> {
    queue_worker: &'a QueueWorker,
    permit: Option<DeliveryPermit>,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        // Hand the reserved permit to the pending pull, so that its shared permit returns to the pool.
        let is_reserved = |permit: &DeliveryPermit| permit.is_reserved;
        let mut next_permit = self.queue_worker.next_permit.lock();
        if self.permit.as_ref().is_some_and(is_reserved)
            && !next_permit.as_ref().is_none_or(is_reserved)
        {
            std::mem::swap(&mut self.permit, &mut next_permit);
        }
    }
}
