//! The session of one worker, which receives batches from any number of queues.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval},
};
use trellis_api::{
    Code, Problem,
    delivery::Settled,
    fields::{LeaseId, check_range, parse_json, parse_queue},
    worker::{ServerFrame, WorkerFrame},
};
use trellis_node::{DeliveredMessage, Worker};
use trellis_push::DeliveryKind;
use trellis_queue::managed::Disposition;
use trellis_types::{GroupId, TubeName, limits};

use super::{
    auth::WorkerAuth,
    batch::{CollectError, CollectedBatch, Subscription, collect},
    missing::{self, MissingQueues},
    remote::{RemoteSessions, first_batch, group_of},
    shutdown::OpenSession,
    transport::{PING_INTERVAL, WorkerEvent, WorkerTransport},
};
use crate::{
    auth::{access::Caller, authenticator::VERIFY_INTERVAL},
    local::{LocalQueues, StateView},
    messages::{
        error_text::shorten_error,
        leases::{check_consumer, lease_of, release, settle},
        render::{self, read_content},
    },
    routing::placement::remote_owner,
};

/// The maximum number of subscriptions in one session. Each has one batch at a time.
const BATCHES_MAX: usize = 100;
/// The default of `max_batch_size`.
const BATCH_SIZE_DEFAULT: u32 = 10;
/// The limit of `max_batch_wait_ms`.
const FILL_MS_MAX: u32 = 60_000;

/// A delivered batch that is not settled yet.
struct Batch {
    subscription: Subscription,
    leases: Vec<LeaseId>,
    worker: Worker,
}

/// How a session ends. Only `Disconnected` counts its unsettled deliveries as failures.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionEnd {
    Redirected,
    Closed,
    Disconnected,
}

pub(crate) struct WorkerSession {
    local: LocalQueues,
    auth: WorkerAuth,
    remote: RemoteSessions,
    batches: BTreeMap<u64, Batch>,
    last_batch: u64,
    collecting: FuturesUnordered<BoxFuture<'static, CollectedBatch>>,
    cancel: watch::Sender<bool>,
    missing: MissingQueues,
    /// Whether the session ends once its batches are settled. This is set when this node shuts
    /// down or becomes slow, a session on this node or in another group has ended, or a missing
    /// queue is back.
    is_draining: bool,
}

impl WorkerSession {
    pub(crate) fn new(local: LocalQueues, auth: WorkerAuth) -> Self {
        let last_batch = if auth.is_forwarded() {
            first_batch(local.routing().map(|(home, _)| home).unwrap_or_default())
        } else {
            0
        };
        Self {
            local,
            auth,
            remote: RemoteSessions::default(),
            batches: BTreeMap::new(),
            last_batch,
            collecting: FuturesUnordered::new(),
            cancel: watch::Sender::new(false),
            missing: MissingQueues::default(),
            is_draining: false,
        }
    }

    pub(crate) async fn run(mut self, mut transport: impl WorkerTransport) {
        let _open = OpenSession::register();
        let end = self.serve(&mut transport).await;
        if end == SessionEnd::Redirected {
            transport.redirect().await;
        }
        self.close(end != SessionEnd::Disconnected).await;
        transport.close().await;
    }

    async fn serve(&mut self, transport: &mut impl WorkerTransport) -> SessionEnd {
        let local = self.local.clone();
        let mut closed = std::pin::pin!(local.closed());
        let mut ping = interval(PING_INTERVAL);
        let mut verify = interval(VERIFY_INTERVAL);
        verify.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut recheck = interval(missing::CHECK_INTERVAL);
        recheck.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let Ok(data_plane) = local.node().map(|node| node.data_plane()) else {
            return SessionEnd::Redirected;
        };
        let mut drain = data_plane.drain_guard();
        let mut dismissed = std::pin::pin!(data_plane.wait_until_dismissed(Instant::now()));
        loop {
            if self.is_draining && self.remote.drain() && self.batches.is_empty() {
                break;
            }
            let is_connected = tokio::select! {
                () = &mut closed => break,
                () = drain.draining(), if !self.is_draining => {
                    self.is_draining = true;
                    true
                }
                () = &mut dismissed, if !self.is_draining => {
                    self.is_draining = true;
                    true
                }
                _ = recheck.tick(), if !self.is_draining && !self.missing.is_empty() => {
                    self.is_draining = self.missing.is_any_back(&local);
                    true
                }
                _ = ping.tick() => transport.ping().await,
                _ = verify.tick(), if self.auth.has_token() => match self.auth.revocation().await {
                    None => true,
                    problem => {
                        send(transport, &ServerFrame { problem, ..ServerFrame::default() }).await;
                        break;
                    }
                },
                Some(collected) = self.collecting.next(), if !self.collecting.is_empty() => {
                    self.deliver(collected, transport).await
                }
                frame = self.remote.receive() => match frame {
                    Some(text) if self.remote.is_authorized(&self.auth).await => transport.send(text).await,
                    Some(_) => break,
                    // The session in another group has ended. Drain this one too, so that the
                    // worker reconnects and subscribes again.
                    None => {
                        self.is_draining = true;
                        true
                    }
                },
                incoming = transport.receive() => match incoming {
                    WorkerEvent::Frame(text) => self.handle_frame(&text, transport).await,
                    WorkerEvent::Closed => return SessionEnd::Closed,
                    WorkerEvent::Disconnected => return SessionEnd::Disconnected,
                },
            };
            // A failed link between groups is not the worker's fault.
            if !is_connected && self.auth.is_forwarded() {
                return SessionEnd::Closed;
            } else if !is_connected {
                return SessionEnd::Disconnected;
            }
        }
        SessionEnd::Redirected
    }

    /// Handles a frame. Returns false if the connection has failed.
    async fn handle_frame(&mut self, text: &[u8], transport: &mut impl WorkerTransport) -> bool {
        let frame = match parse_json::<WorkerFrame>(text) {
            Ok(frame) => frame,
            Err(problem) => {
                let reply = ServerFrame {
                    problem: Some(problem),
                    ..ServerFrame::default()
                };
                return send(transport, &reply).await;
            }
        };
        let (batch, queue) = (frame.batch, frame.queue.clone());
        let name = queue
            .as_ref()
            .and_then(|queue| TubeName::parse(queue.as_bytes()).ok());
        if let Some(name) = &name {
            self.missing.forget(name);
        }
        let outcome = match (self.remote_group(&frame), batch, &queue) {
            (Some(group), ..) => self.forward(group, &frame, text).await.map(|()| None),
            (_, Some(number), None) => self.settle(number, frame).await.map(Some),
            (_, None, Some(queue)) => self.subscribe(queue, &frame).await.map(|()| None),
            _ => {
                let detail = "specify `queue` to subscribe, or `batch` to report a result";
                Err(Problem::malformed("queue", detail))
            }
        };
        let (results, problem) = match outcome {
            // A subscription gets no reply except its first batch, and the reply to a forwarded
            // frame arrives later.
            Ok(None) => return true,
            Ok(results) => (results, None),
            Err(problem) => (None, Some(problem)),
        };
        if let (Some(name), Some(problem)) = (&name, &problem) {
            self.missing.on_problem(name, problem);
        }
        let reply = ServerFrame {
            batch,
            queue,
            results,
            problem,
            ..ServerFrame::default()
        };
        send(transport, &reply).await
    }

    /// Returns the group to which a frame must be forwarded, or `None` if this session handles it.
    fn remote_group(&self, frame: &WorkerFrame) -> Option<GroupId> {
        if self.auth.is_forwarded() {
            return None;
        }
        match (frame.batch, &frame.queue) {
            (Some(batch), None) => group_of(batch).filter(|group| self.remote.has_session(*group)),
            (None, Some(queue)) => {
                remote_owner(&self.local, &TubeName::parse(queue.as_bytes()).ok()?)
            }
            _ => None,
        }
    }

    /// Forwards a frame to another group. The reply arrives later through
    /// [`RemoteSessions::receive`].
    async fn forward(
        &mut self,
        to: GroupId,
        frame: &WorkerFrame,
        text: &[u8],
    ) -> Result<(), Problem> {
        let caller = match &frame.queue {
            Some(queue) => self.auth.consumer_of(queue).await?,
            None if self.remote.is_authorized(&self.auth).await => self.auth.caller().await?,
            None => {
                return Err(Problem::new(
                    Code::NotAllowed,
                    "the token's permissions have changed",
                ));
            }
        };
        self.remote.forward(&self.local, to, &caller, text).await
    }

    /// Adds a subscription. Subscribing to the same queue again allows one more concurrent batch.
    async fn subscribe(&mut self, queue: &str, frame: &WorkerFrame) -> Result<(), Problem> {
        let has_no_outcome =
            frame.ack.is_empty() && frame.retry.is_empty() && frame.error.is_none();
        if !has_no_outcome || frame.delay_s.is_some() {
            let detail = "ack, retry, error and delay_s require `batch`";
            return Err(Problem::malformed("batch", detail));
        }
        let queue = parse_queue("queue", queue)?;
        let caller = self.check_access(&queue).await?;
        let max = limits::MESSAGES_PER_COMMAND_MAX as u32;
        let size = frame.max_batch_size.unwrap_or(BATCH_SIZE_DEFAULT);
        let size = check_range("max_batch_size", size, 1..=max)?;
        let fill_time = frame.max_batch_wait_ms.unwrap_or(0);
        let fill_time = check_range("max_batch_wait_ms", fill_time, 0..=FILL_MS_MAX)?;
        if self.batches.len() + self.collecting.len() >= BATCHES_MAX {
            let detail = format!("a worker can have at most {BATCHES_MAX} batches at a time");
            return Err(Problem::new(Code::BatchTooLarge, detail));
        }
        let subscription = Subscription {
            queue,
            size,
            fill_time: Duration::from_millis(fill_time.into()),
            encoding: frame.encoding.unwrap_or_default(),
            identity: caller.as_worker(trellis_queue::Protocol::WebSocket),
            _wait_permit: Arc::new(self.local.reserve_wait(&caller)?),
        };
        let worker = self.local.open_worker()?;
        self.collect(subscription, worker);
        Ok(())
    }

    /// Checks that the worker may consume the queue. This is repeated for each batch, because the
    /// token or the queue's consumer may have changed.
    async fn check_access(&mut self, queue: &TubeName) -> Result<Caller, Problem> {
        let caller = self.auth.consumer_of(queue.as_str()).await?;
        check_consumer(&self.local, queue, DeliveryKind::Function).await?;
        Ok(caller)
    }

    fn collect(&mut self, subscription: Subscription, worker: Worker) {
        let cancel = self.cancel.subscribe();
        self.collecting
            .push(collect(self.local.clone(), subscription, worker, cancel).boxed());
    }

    /// Sends a batch, or the reason why there is none. Returns false if the connection has failed.
    async fn deliver(
        &mut self,
        collected: CollectedBatch,
        transport: &mut impl WorkerTransport,
    ) -> bool {
        let CollectedBatch {
            subscription,
            worker,
            messages,
        } = collected;
        let queue = subscription.queue.clone();
        let problem = match (messages, worker) {
            (Ok(messages), Some(worker)) => match self.check_access(&queue).await {
                Ok(_) => {
                    return self
                        .send_batch(subscription, worker, messages, transport)
                        .await;
                }
                Err(problem) => {
                    let leases = messages.iter().map(lease_of);
                    release(&self.local, &queue, leases.collect()).await;
                    problem
                }
            },
            (Err(CollectError::Subscription(problem)), _) => problem,
            (Err(CollectError::NodeStopping), _) | (Ok(_), None) => {
                self.is_draining = true;
                return true;
            }
        };
        self.missing.on_problem(&queue, &problem);
        let reply = ServerFrame {
            queue: Some(queue.to_string()),
            problem: Some(problem),
            ..ServerFrame::default()
        };
        send(transport, &reply).await
    }

    async fn send_batch(
        &mut self,
        subscription: Subscription,
        worker: Worker,
        messages: Vec<DeliveredMessage>,
        transport: &mut impl WorkerTransport,
    ) -> bool {
        let bytes: usize = messages
            .iter()
            .map(|delivered| delivered.body.bytes() as usize)
            .sum();
        let queue = subscription.queue.clone();
        let Ok(_permit) = self.local.reserve_delivery_memory(&queue, bytes).await else {
            release(&self.local, &queue, messages.iter().map(lease_of).collect()).await;
            self.collect(subscription, worker);
            return true;
        };
        let mut loaded = Vec::with_capacity(messages.len());
        for DeliveredMessage { message, body, .. } in messages {
            match read_content(body).await {
                Ok(content) => loaded.push((message, content)),
                // The body cannot be read. The message is left out, and returns to its queue when
                // its delivery times out.
                Err(_) => self.local.report_incident(&queue),
            }
        }
        // A delivery may have ended while the batch filled, or waited for memory or the disk.
        let node = self.local.node();
        loaded.retain(|(message, _)| {
            node.as_ref()
                .is_ok_and(|node| node.data_plane().is_in_flight(message))
        });
        let mut rendered = Vec::with_capacity(loaded.len());
        let mut leases = Vec::with_capacity(loaded.len());
        for (message, (body, trailer)) in loaded {
            let read = |replica: &StateView<'_>| {
                let view = replica.machine.message(message.job)?;
                let managed = replica.machine.queue(&queue, replica.now)?.managed;
                let max_retries = managed.and_then(|managed| managed.policy.max_retries);
                let is_current = view.attempt == message.attempt;
                is_current.then(|| render::delivery(&view, max_retries, replica.calendar()))
            };
            if let Ok(Some(mut delivery)) = self.local.read_local(read) {
                delivery.set_content(&body, &trailer, subscription.encoding);
                rendered.push(delivery);
                leases.push(render::lease_id(&message));
            }
        }
        if rendered.is_empty() {
            self.collect(subscription, worker);
            return true;
        }
        self.last_batch += 1;
        let batch = Batch {
            subscription,
            leases,
            worker,
        };
        self.batches.insert(self.last_batch, batch);
        let reply = ServerFrame {
            batch: Some(self.last_batch),
            queue: Some(queue.to_string()),
            messages: Some(rendered),
            ..ServerFrame::default()
        };
        send(transport, &reply).await
    }

    /// Settles a batch. Messages in `ack` are acknowledged and those in `retry` fail. The others
    /// fail if the frame has an `error`, and are acknowledged otherwise.
    async fn settle(&mut self, number: u64, frame: WorkerFrame) -> Result<Settled, Problem> {
        if frame.max_batch_size.or(frame.max_batch_wait_ms).is_some() || frame.encoding.is_some() {
            let detail = "max_batch_size, max_batch_wait_ms and encoding require `queue`";
            return Err(Problem::malformed("queue", detail));
        }
        let max = limits::MESSAGE_DELAY_SECONDS_MAX;
        let delay = check_range("delay_s", frame.delay_s.unwrap_or(0), 0..=max)?;
        let Some(batch) = self.batches.get(&number) else {
            let detail = format!("this worker has no pending batch {number}");
            return Err(Problem::new(Code::MessageNotFound, detail).with_field("batch"));
        };
        self.auth
            .consumer_of(batch.subscription.queue.as_str())
            .await?;
        let parse_leases = |field: &str, names: &[String]| {
            let names = names.iter().map(|name| {
                let lease = LeaseId::parse(field, name)?;
                let detail = format!("batch {number} has no message with the lease_id {name:?}");
                if batch.leases.contains(&lease) {
                    Ok(lease)
                } else {
                    Err(Problem::new(Code::MessageNotFound, detail).with_field(field))
                }
            });
            names.collect::<Result<Vec<_>, Problem>>()
        };
        let (acked, retried) = (
            parse_leases("ack", &frame.ack)?,
            parse_leases("retry", &frame.retry)?,
        );
        let has_failed = frame.error.is_some();
        let error = shorten_error(frame.error.unwrap_or_default());
        let items = batch.leases.iter().map(|lease| {
            let is_acked = acked.contains(lease) || !(has_failed || retried.contains(lease));
            let disposition = if is_acked {
                Disposition::Ack
            } else {
                Disposition::Fail {
                    delay_ms: u64::from(delay) * 1_000,
                    error: error.clone(),
                }
            };
            (*lease, disposition)
        });
        let settled = settle(&self.local, &batch.subscription.queue, items.collect()).await?;
        let results = Settled::new(batch.leases.iter().copied(), settled);
        if let Some(batch) = self.batches.remove(&number)
            && !self.is_draining
        {
            self.collect(batch.subscription, batch.worker);
        }
        Ok(results)
    }

    /// Ends the session. Messages that the worker has not received are released. Unsettled ones are
    /// also released if `is_clean`, and otherwise count as failed.
    async fn close(mut self, is_clean: bool) {
        self.cancel.send_replace(true);
        self.remote.close(is_clean);
        while let Some(collected) = self.collecting.next().await {
            let leases = collected.messages.iter().flatten().map(lease_of);
            release(&self.local, &collected.subscription.queue, leases.collect()).await;
        }
        for (_, batch) in std::mem::take(&mut self.batches) {
            if is_clean {
                release(&self.local, &batch.subscription.queue, batch.leases).await
            } else {
                batch.worker.disconnect()
            }
        }
    }
}

async fn send(transport: &mut impl WorkerTransport, frame: &ServerFrame) -> bool {
    transport
        .send(serde_json::to_string(frame).unwrap_or_default())
        .await
}
