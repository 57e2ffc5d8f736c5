//! Pulling messages with leases.

use bytes::Bytes;
use trellis_api::{
    Problem, Request,
    delivery::{Lease, PulledMessages},
    fields::check_range,
    routes,
};
use trellis_node::DeliveredMessage;
use trellis_push::DeliveryKind;
use trellis_queue::{
    Protocol,
    managed::{self, MessageView, QueueView},
};
use trellis_types::{Seconds, Timestamp, TubeName, limits};

use super::{
    confirm::Confirmation,
    leases::{LeaseGuard, NewLeases, check_consumer, lease_of, recheck_consumer, release},
    render::{self, read_content},
};
use crate::{
    auth::access::Caller,
    budget::Permit,
    context::{Context, Reply},
    error::command_problem,
    idempotency::request_id,
    local::{LocalQueues, StateView},
};

const WAIT_SECONDS_MAX: u32 = 60;

pub(crate) async fn pull(
    cx: &Context<'_>,
    request: Request<routes::PullMessages>,
) -> Result<Reply<PulledMessages>, Problem> {
    let Request {
        path: queue,
        query,
        body,
        ..
    } = request;
    check_consumer(cx.local, &queue, DeliveryKind::Pull).await?;
    let limit = limits::MESSAGES_PER_COMMAND_MAX as u32;
    let messages_max = check_range("max", body.max.unwrap_or(1), 1..=limit)?;
    let timeout = body.timeout_s;
    let timeout =
        timeout.map(|timeout| check_range("timeout_s", timeout, 1..=limits::LEASE_SECONDS_MAX));
    let timeout = timeout.transpose()?;
    let wait = check_range("wait_s", body.wait_s.unwrap_or(0), 0..=WAIT_SECONDS_MAX)?;
    // A retry must have the same `content`. It omits the wait, which a retry may shorten. The hash
    // of this text is stored, so its format must not change.
    let content = format!("{messages_max} {timeout:?}");
    let pull = managed::PullCommand {
        messages_max,
        bytes_max: cx.local.pulled_bytes_max(),
        timeout: timeout.map(Seconds),
        wait: Some(Seconds(wait)),
        lease: true,
        idempotency_key: request_id(cx, "pull", content.as_bytes())?,
        ..managed::PullCommand::new(queue.clone(), cx.caller.as_worker(Protocol::Http))
    };
    let leased = pull_leases(cx.local, cx.caller, pull).await?;
    let max_retries = leased
        .queue
        .managed
        .and_then(|item| item.policy.max_retries);
    let calendar = cx.local.calendar(leased.now)?;
    let messages = leased.messages.iter().map(|item| {
        let mut message = render::delivery(&item.view, max_retries, calendar);
        message.set_content(&item.body, &item.trailer, query.encoding);
        message
    });
    let response = PulledMessages {
        messages: messages.collect(),
        paused: leased.messages.is_empty() && leased.queue.paused.is_some(),
        replayed: leased.replayed,
    };
    Ok(Reply::from(response)
        .with_permit(leased.permit)
        .with_leases(leased.new_leases))
}

/// The result of a pull.
pub struct PullResult {
    /// The messages, in order of delivery.
    pub messages: Vec<LeasedMessage>,
    /// Whether this is a retry that returns the same leases as an earlier response.
    pub replayed: bool,
    /// The leases that no earlier response has delivered.
    pub new_leases: NewLeases,
    /// The queue after the pull.
    pub queue: QueueView,
    /// The cluster time at which `queue` was read.
    pub now: Timestamp,
    /// Reserves the memory for the response.
    pub permit: Permit,
}

/// A message with its content.
pub struct LeasedMessage {
    /// The state of the message when it was delivered.
    pub view: Box<MessageView>,
    /// The body, without its trailer.
    pub body: Bytes,
    /// The SQS metadata that is stored after the body.
    pub trailer: Bytes,
}

/// Executes a pull that grants leases, reads the bodies, and confirms the leases if they are
/// provisional. The caller must have called [`check_consumer`].
pub async fn pull_leases(
    local: &LocalQueues,
    caller: &Caller,
    mut pull: managed::PullCommand,
) -> Result<PullResult, Problem> {
    let _waiting = (pull.wait != Some(Seconds(0)))
        .then(|| local.reserve_wait(caller))
        .transpose()?;
    let data_plane = local.node()?.data_plane();
    // A later commit is no sign that this node will still see the result.
    pull.provisional_after = Some(data_plane.delivery_lease_end());
    let (queue, is_replayable) = (pull.tube.clone(), pull.idempotency_key.is_some());
    let worker = pull.worker.clone();
    let (delivered, undelivered) = data_plane.lease(pull).await.map_err(command_problem)?;
    recheck_consumer(local, &queue, &delivered).await?;
    let guard = LeaseGuard::new(local, &queue, !delivered.is_empty());
    let confirmation = Confirmation::of(&delivered, is_replayable);
    let mut leased = load_bodies(local, &queue, delivered).await?;
    if let Some(confirmation) = confirmation {
        if caller.confirms_leases() {
            let encoded = serde_json::to_vec(&confirmation).map_err(|_| Problem::unexpected())?;
            leased.new_leases.confirmation = Some(encoded.into());
        } else if !confirmation.commit(local).await? {
            // The leases are still provisional, and end without counting as a receive.
            undelivered.disarm();
            leased.messages.clear();
            leased.new_leases.leases.clear();
            leased.replayed = false;
            return Ok(leased);
        }
    }
    // A lease may have ended during the wait for memory or the disk.
    leased
        .messages
        .retain(|message| data_plane.is_in_flight(&message.view));
    guard.disarm();
    undelivered.disarm();
    if let Some(worker) = worker {
        data_plane.record_pull(queue, worker);
    }
    Ok(leased)
}

async fn load_bodies(
    local: &LocalQueues,
    queue: &TubeName,
    delivered: Vec<DeliveredMessage>,
) -> Result<PullResult, Problem> {
    let read = |replica: &StateView<'_>| (replica.machine.queue(queue, replica.now), replica.now);
    let (view, now) = local.read_local(read)?;
    let view = view.filter(|view| view.managed.is_some());
    // An empty poll writes no log entry, so nothing has checked yet that the queue exists.
    let view = view.ok_or_else(|| Problem::no_queue(queue.as_str()))?;

    let bytes: usize = delivered
        .iter()
        .map(|item| item.body.stored_bytes() as usize)
        .sum();
    let permit = match local.reserve_delivery_memory(queue, bytes).await {
        Ok(permit) => permit,
        Err(problem) => {
            // Replayed leases are not released, because an earlier response may have delivered
            // them.
            let new_leases = delivered.iter().filter(|item| !item.replayed);
            release(local, queue, new_leases.map(lease_of).collect()).await;
            return Err(problem);
        }
    };
    let replayed = delivered.iter().any(|item| item.replayed);
    let new_leases = delivered.iter().filter(|item| !item.replayed);
    let new_leases = NewLeases {
        leases: new_leases
            .map(|item| Lease(lease_of(item).to_string()))
            .collect(),
        confirmation: None,
    };
    let mut messages = Vec::with_capacity(delivered.len());
    for DeliveredMessage { message, body, .. } in delivered {
        let (body, trailer) = read_content(body).await?;
        messages.push(LeasedMessage {
            view: message,
            body,
            trailer,
        });
    }
    Ok(PullResult {
        messages,
        replayed,
        new_leases,
        queue: view,
        now,
        permit,
    })
}
