//! Collects the messages of one batch.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use trellis_api::{Problem, messages::Encoding};
use trellis_node::{CommandError, DeliveredMessage, PullOutcome, SubmitError, Worker};
use trellis_queue::{
    WorkerInfo,
    managed::{Disposition, PullCommand},
};
use trellis_types::{Seconds, TubeName};

use crate::{
    budget::Permit,
    error::command_problem,
    local::LocalQueues,
    messages::leases::{lease_of, settle},
};

/// The limit on the total size of a batch's bodies, which a single large message may exceed. Many
/// WebSocket clients refuse frames above 1 MiB.
const BATCH_BYTES_MAX: u64 = 256 * 1024;
/// How often a batch that is not full checks for more messages.
const FILL_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before a pull is retried when there is no quorum.
const NO_MAJORITY_PAUSE: Duration = Duration::from_secs(1);

/// A worker's subscription to a queue. It has at most one batch outstanding at a time.
#[derive(Clone, Debug)]
pub(super) struct Subscription {
    pub(super) queue: TubeName,
    pub(super) size: u32,
    pub(super) fill_time: Duration,
    pub(super) encoding: Encoding,
    pub(super) identity: Arc<WorkerInfo>,
    pub(super) _wait_permit: Arc<Permit>,
}

/// The next batch of a subscription.
pub(super) struct CollectedBatch {
    pub(super) subscription: Subscription,
    pub(super) worker: Option<Worker>,
    pub(super) messages: Result<Vec<DeliveredMessage>, CollectError>,
}

/// Why a subscription produced no batch.
pub(super) enum CollectError {
    /// The subscription has failed.
    Subscription(Problem),
    /// This node is shutting down, or its session for the pull has ended.
    NodeStopping,
}

impl Subscription {
    pub(super) fn pull_command(&self, messages_max: u32, wait: Option<Seconds>) -> PullCommand {
        PullCommand {
            messages_max,
            bytes_max: BATCH_BYTES_MAX,
            wait,
            ..PullCommand::new(self.queue.clone(), self.identity.clone())
        }
    }
}

/// Waits for messages until `cancel` becomes true.
pub async fn pull_until(
    worker: Worker,
    pull: PullCommand,
    mut cancel: watch::Receiver<bool>,
) -> PullOutcome {
    worker
        .pull(pull, async {
            drop(cancel.wait_for(|is_canceled| *is_canceled).await)
        })
        .await
}

/// Waits for the first messages of a batch, and then adds more until the batch is full or its fill
/// time is over.
pub(super) async fn collect(
    local: LocalQueues,
    subscription: Subscription,
    worker: Worker,
    cancel: watch::Receiver<bool>,
) -> CollectedBatch {
    let mut worker = Some(worker);
    let mut messages = loop {
        let Some(session) = worker.take() else {
            break Err(CollectError::NodeStopping);
        };
        let (still_open, first) = pull_until(
            session,
            subscription.pull_command(subscription.size, None),
            cancel.clone(),
        )
        .await;
        worker = still_open;
        if !matches!(first, Err(CommandError::Submit(SubmitError::NoMajority))) || *cancel.borrow()
        {
            break classify(first);
        }
        sleep(NO_MAJORITY_PAUSE).await;
    };
    if let Ok(batch) = &mut messages
        && let Some(session) = worker.take()
    {
        worker = fill(&local, &subscription, session, batch, cancel).await;
    }
    CollectedBatch {
        subscription,
        worker,
        messages,
    }
}

/// Adds messages until the batch is full or its fill time is over. Returns the session, unless it
/// has ended.
async fn fill(
    local: &LocalQueues,
    subscription: &Subscription,
    mut worker: Worker,
    batch: &mut Vec<DeliveredMessage>,
    cancel: watch::Receiver<bool>,
) -> Option<Worker> {
    let queue = &subscription.queue;
    let deadline = Instant::now() + fill_time_limit(local, subscription, batch);
    let mut has_waited = false;
    while Instant::now() < deadline && !*cancel.borrow() {
        let Ok((concurrency, has_more)) = local.read_local(|replica| {
            let settings = replica.machine.settings(queue);
            let concurrency = settings.and_then(|(queue, _)| queue.policy.concurrency);
            (
                concurrency,
                replica.machine.would_reserve(std::slice::from_ref(queue)),
            )
        }) else {
            break;
        };
        let size = subscription.size.min(concurrency.unwrap_or(u32::MAX));
        let missing = size.saturating_sub(batch.len() as u32);
        let bytes: u64 = batch
            .iter()
            .map(|message| u64::from(message.body.stored_bytes()))
            .sum();
        if missing == 0 || bytes >= BATCH_BYTES_MAX {
            break;
        }
        if has_more {
            let pull = PullCommand {
                bytes_max: BATCH_BYTES_MAX - bytes,
                ..subscription.pull_command(missing, Some(Seconds(0)))
            };
            let (still_open, more) = pull_until(worker, pull, cancel.clone()).await;
            worker = still_open?;
            batch.extend(classify(more).into_iter().flatten());
            if batch.len() as u32 >= size {
                break;
            }
        }
        sleep(FILL_INTERVAL.min(deadline - Instant::now())).await;
        has_waited = true;
    }
    if has_waited {
        // Restart the processing timeouts, so that the time spent filling the batch is not taken
        // from the worker.
        let extended = batch
            .iter()
            .map(|message| (lease_of(message), Disposition::Extend(Seconds(0))));
        let _ = settle(local, queue, extended.collect()).await;
    }
    Some(worker)
}

/// Returns how long a batch may be filled. That is at most half of the shortest remaining timeout
/// of its messages.
fn fill_time_limit(
    local: &LocalQueues,
    subscription: &Subscription,
    messages: &[DeliveredMessage],
) -> Duration {
    let now = local.read_local(|replica| replica.now).unwrap_or_default();
    let earliest_deadline = messages
        .iter()
        .filter_map(|delivered| delivered.message.until)
        .min();
    let remaining = earliest_deadline.map_or(0, |until| until.ms_since(now));
    subscription
        .fill_time
        .min(Duration::from_millis(remaining / 2))
}

fn classify(
    result: Result<Vec<DeliveredMessage>, CommandError>,
) -> Result<Vec<DeliveredMessage>, CollectError> {
    result.map_err(|error| match error {
        CommandError::Submit(SubmitError::OutcomeUnknown) => CollectError::NodeStopping,
        error => CollectError::Subscription(command_problem(error)),
    })
}
