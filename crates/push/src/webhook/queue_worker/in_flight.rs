//! Sends pulled messages, and settles them according to the receiver's responses.

use std::{iter, sync::Arc, time::Duration};

use tokio::{
    sync::OwnedSemaphorePermit,
    task::JoinSet,
    time::{Instant, sleep},
};
use trellis_api::trace::{TRACEPARENT, is_traceparent};
use trellis_node::{CommandError, DataPlane, DeliveredMessage, SubmitError, Worker, load_body};
use trellis_queue::managed::{
    Disposition, QueuePosition, SetQueue, SettleCommand, Settlement, WorkerResponse,
};
use trellis_types::{JobId, TubeName, limits};

use super::{
    DeliveryPermit, QueueWorker, RETRY_DELAY,
    release::{release_after, to_millis},
};
use crate::{
    annotations::Annotations,
    webhook::{
        breaker::{Failure, FailureKind},
        config::{Endpoint, WebhookConfig},
        delivery::{DeliveryOutcome, WebhookRequest},
        redact,
        stall::detect_stall,
    },
};

/// The maximum number of attempts in one call of [`QueueWorker::settle`].
const SETTLE_ATTEMPTS: usize = 3;

/// The permits of one message: for the delivery, and for the memory of its body.
type Permits = (Option<DeliveryPermit>, OwnedSemaphorePermit);

impl QueueWorker {
    /// Sends the messages that `session` holds, concurrently.
    pub(super) fn start_deliveries(
        self: &Arc<Self>,
        session: Worker,
        messages: impl Iterator<Item = (DeliveredMessage, Permits)>,
        config: &Arc<WebhookConfig>,
    ) {
        let deliveries = messages.map(|(delivered, (permit, memory))| {
            self.throttle.lock().start();
            let in_flight = InFlight {
                queue_worker: Arc::clone(self),
                permit,
            };
            let config = Arc::clone(config);
            async move {
                let delivery = in_flight.queue_worker.deliver(delivered, &config, memory);
                (delivery.await, in_flight)
            }
        });
        let settling = Arc::clone(self).settle_deliveries(session, deliveries.collect());
        drop(self.shared.tasks.spawn(settling));
    }

    /// Settles deliveries as they end, so that a slow one delays no other. Deliveries that end
    /// while a settlement is being committed are combined into the next command.
    async fn settle_deliveries(
        self: Arc<Self>,
        mut session: Worker,
        mut deliveries: JoinSet<(Settlement, InFlight)>,
    ) {
        let (mut unsettled, mut has_panicked) = (Vec::new(), false);
        loop {
            let first = tokio::select! {
                first = deliveries.join_next() => first,
                () = sleep(RETRY_DELAY), if !unsettled.is_empty() => None,
            };
            let ended = first
                .into_iter()
                .chain(iter::from_fn(|| deliveries.try_join_next()));
            let ended = ended.inspect(|result| has_panicked |= result.is_err());
            let (items, _permits): (Vec<_>, Vec<_>) = ended.flatten().unzip();
            unsettled.extend(items);
            if deliveries.is_empty() {
                if self.settle(&mut session, unsettled).await && !has_panicked {
                    self.shared.reuse_session(session);
                }
                return;
            }
            // Settle through a separate session. A command with an unknown outcome ends its
            // session, which for `session` would return the messages that are still in flight.
            // Repeating a settlement is harmless.
            if let Ok(mut other) = self.shared.data_plane.worker()
                && self.settle(&mut other, unsettled.clone()).await
            {
                unsettled.clear();
            }
        }
    }

    /// Sends one message, and returns its settlement.
    async fn deliver(
        &self,
        delivered: DeliveredMessage,
        config: &WebhookConfig,
        memory: OwnedSemaphorePermit,
    ) -> Settlement {
        let DeliveredMessage { message, body, .. } = delivered;
        let (job, attempt, started) = (message.job, message.attempt, Instant::now());
        let settlement = |disposition, response| Settlement {
            job,
            attempt,
            disposition,
            response,
        };
        let Ok(body) = load_body(body).await else {
            // The local disk is failing. Another node can deliver its copy of the message.
            return settlement(release_after(Duration::ZERO, QueuePosition::Default), None);
        };
        if !self.shared.data_plane.is_in_flight(&message) {
            // The delivery has ended during a wait, so another node may be sending the message.
            return settlement(release_after(Duration::ZERO, QueuePosition::Default), None);
        }
        let mut labels = message.labels.into_iter();
        let trace = labels.find(|(name, value)| name == TRACEPARENT && is_traceparent(value));
        let webhook = WebhookRequest {
            job,
            attempt,
            queue: &self.queue,
            body,
            trace: trace.map(|(_, value)| value),
            config,
            now: self.shared.data_plane.wall_ms() / 1_000,
        };
        let ((outcome, status), was_stalled) = detect_stall(self.shared.sender.send(webhook)).await;
        drop(memory);
        self.shared
            .metrics
            .record_delivery(&outcome, started.elapsed());
        self.adapt_concurrency(job, started, &outcome);
        let mut error = match &outcome {
            DeliveryOutcome::Failed { error, .. } | DeliveryOutcome::Refused(error) => {
                error[..error.floor_char_boundary(limits::ERROR_BYTES_MAX)].to_owned()
            }
            _ => String::new(),
        };
        let disposition = match outcome {
            DeliveryOutcome::Failed { .. }
                if was_stalled && started.elapsed() >= config.request_timeout() =>
            {
                release_after(Duration::ZERO, QueuePosition::Default)
            }
            outcome => {
                self.disposition_for(job, started, message.failures, outcome)
                    .await
            }
        };
        // Only a released message needs the error in the response record. A failure carries its own
        // copy.
        if !matches!(disposition, Disposition::Release { .. }) {
            error.clear();
        }
        settlement(
            disposition,
            Some(WorkerResponse {
                status,
                error,
                full_error: String::new(),
            }),
        )
    }

    fn adapt_concurrency(&self, job: JobId, sent: Instant, outcome: &DeliveryOutcome) {
        let now = Instant::now();
        match outcome {
            DeliveryOutcome::Done => self.throttle.lock().record_success(now),
            DeliveryOutcome::Failed { kind, .. } => match kind {
                FailureKind::Throttled => self.throttle.lock().record_refusal(sent, now),
                // A message that has failed before is ignored here, because it is more likely the
                // cause than the load is.
                FailureKind::Unavailable if !self.breaker.lock().has_failed(job) => {
                    self.throttle.lock().record_unavailable(sent, now);
                }
                _ => {}
            },
            _ => {}
        }
    }

    /// Records the outcome of a delivery and decides how to settle the message, which has had
    /// `failures` counted against it before.
    async fn disposition_for(
        &self,
        job: JobId,
        sent_at: Instant,
        failures: u32,
        outcome: DeliveryOutcome,
    ) -> Disposition {
        let (data_plane, queue) = (&self.shared.data_plane, &self.queue);
        if outcome == DeliveryOutcome::Done {
            self.record_success(job, sent_at);
            return Disposition::Ack;
        }
        // Catch up before acting on a failure, because this node may not have applied an
        // acknowledged change of the consumer yet.
        let is_current = data_plane.catch_up().await.is_ok();
        let settings = data_plane.with_machine(|machine| {
            machine
                .settings(queue)
                .map(|(queue, totals)| (queue.clone(), totals.done))
        });
        let config = settings
            .flatten()
            .and_then(|(queue, done)| Some((WebhookConfig::from_queue(&queue)?, done)));
        let Some((config, done)) =
            config.filter(|(config, _)| is_current && config.endpoint == self.endpoint)
        else {
            return release_after(Duration::ZERO, QueuePosition::Default);
        };
        *self.done_at_failure.lock() = done;
        match outcome {
            DeliveryOutcome::Done => Disposition::Ack,
            DeliveryOutcome::Rejected { error } => {
                self.record_success(job, sent_at);
                Disposition::Reject { error }
            }
            DeliveryOutcome::Failed {
                error,
                retry_after,
                kind,
            } => {
                *self.last_error.lock() = Some(error.clone());
                let failure = Failure {
                    job,
                    sent_at,
                    is_retry: failures > 0,
                    kind,
                    retry_after,
                    done,
                };
                let mut breaker = self.breaker.lock();
                let was_open = breaker.open_until().is_some();
                let uncounted_delay =
                    breaker.record_failure(failure, config.outage_grace, Instant::now());
                match (was_open, breaker.open_until().is_some()) {
                    (false, true) => {
                        let error = redact::for_log(&error);
                        tracing::warn!(%queue, error, "the webhook receiver is failing; circuit breaker opened")
                    }
                    (true, false) => self.recovered.notify_one(),
                    _ => {}
                }
                match uncounted_delay {
                    // Move the message to the back, so that the next trial uses another one. In an
                    // ordered queue it must keep its position.
                    Some(delay) if was_open && !config.ordered => {
                        release_after(delay, QueuePosition::Back)
                    }
                    Some(delay) => release_after(delay, QueuePosition::Default),
                    None => {
                        let delay = self.pacer.lock().delay(
                            failures.saturating_add(1),
                            config.has_backoff,
                            done,
                            Instant::now(),
                        );
                        Disposition::Fail {
                            delay_ms: to_millis(delay.max(retry_after.unwrap_or_default())),
                            error,
                        }
                    }
                }
            }
            DeliveryOutcome::Refused(reason) => {
                // While descriptors are short, successes on open connections keep closing the
                // breaker, so it does not limit these lines.
                let mut logged_at = self.refusal_logged_at.lock();
                if logged_at.is_none_or(|at| at.elapsed() >= Duration::from_secs(1)) {
                    *logged_at = Some(Instant::now());
                    tracing::warn!(%queue, why = reason, "webhook not sent");
                }
                self.open_breaker(reason)
            }
            DeliveryOutcome::Gone => {
                let reason = "the receiver responded with 410 Gone";
                let disposition = self.open_breaker(reason.to_owned());
                tracing::warn!(%queue, why = reason, "webhook delivery stopped until the consumer is set again");
                stop_consumer(data_plane, queue, &self.endpoint, reason).await;
                disposition
            }
        }
    }

    fn record_success(&self, job: JobId, sent: Instant) {
        self.breaker.lock().record_success(job, sent);
        if self.last_error.lock().take().is_some() {
            self.recovered.notify_one();
        }
    }

    /// Opens the breaker for an error that the message did not cause, and releases the message with
    /// a delay until the pause ends.
    fn open_breaker(&self, error: String) -> Disposition {
        *self.last_error.lock() = Some(error);
        let (mut breaker, now) = (self.breaker.lock(), Instant::now());
        breaker.open(Duration::ZERO, now);
        release_after(
            breaker.open_until().unwrap_or(now) - now,
            QueuePosition::Default,
        )
    }

    /// Settles messages through `session`. Returns false if that could not be confirmed, in which
    /// case the session must not be reused.
    pub(super) async fn settle(&self, session: &mut Worker, items: Vec<Settlement>) -> bool {
        let settle = SettleCommand {
            tube: self.queue.clone(),
            items,
            receipt_handles: false,
        };
        for _ in 0..SETTLE_ATTEMPTS {
            match session.settle(settle.clone()).await {
                Ok(_) | Err(CommandError::Refused(_)) => return true,
                Err(CommandError::Submit(SubmitError::NoMajority)) => {}
                Err(_) => return false,
            }
        }
        false
    }
}

/// Holds the permit of a delivery until it ends for any reason.
struct InFlight {
    queue_worker: Arc<QueueWorker>,
    permit: Option<DeliveryPermit>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.queue_worker.throttle.lock().finish();
        self.queue_worker.finished.notify_one();
        // If the pending pull holds a shared permit, give it this reserved one, so that the shared
        // one returns to the pool.
        let is_reserved = |permit: &DeliveryPermit| permit.is_reserved;
        let mut next_permit = self.queue_worker.next_permit.lock();
        if self.permit.as_ref().is_some_and(is_reserved)
            && !next_permit.as_ref().is_none_or(is_reserved)
        {
            std::mem::swap(&mut self.permit, &mut next_permit);
        }
    }
}

/// Marks a queue's webhook as stopped, if it still has this `endpoint`. A concurrent change to the
/// queue takes precedence.
async fn stop_consumer(
    data_plane: &DataPlane,
    queue: &TubeName,
    endpoint: &Endpoint,
    reason: &str,
) {
    let view = data_plane.with_machine(|machine| machine.queue(queue, machine.now()));
    let Some(managed) = view.flatten().and_then(|view| view.managed) else {
        return;
    };
    let mut annotations = Annotations::read(&managed.annotations);
    let Some(consumer) = &mut annotations.consumer else {
        return;
    };
    if Endpoint::from_consumer(consumer).as_ref() != Some(endpoint) {
        return;
    }
    consumer.stopped = Some(reason.to_owned());
    let set = SetQueue {
        tube: queue.clone(),
        version: Some(managed.version),
        policy: managed.policy,
        salt: 0,
        queues_max: None,
        annotations: annotations.to_bytes().into(),
    };
    if let Err(CommandError::Submit(error)) = data_plane.execute(set).await {
        // No retry is needed here. The next delivery will get the same response and stop the
        // consumer then.
        tracing::warn!(%queue, %error, "cannot stop the queue's consumer");
    }
}
