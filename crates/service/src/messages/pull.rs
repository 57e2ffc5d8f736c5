//! Pulling messages with leases.

use trellis_api::{
    Code, Problem, Request, delivery::PulledMessages, fields::within, messages::Encoding, routes,
};
use trellis_node::Delivered;
use trellis_push::Kind;
use trellis_queue::{Protocol, managed};
use trellis_types::{Seconds, TubeName, limits};

use super::{
    leases::{LeaseGuard, check_consumer, lease_of, recheck_consumer, release},
    render::{self, read_body},
};
use crate::{
    context::{Context, Reply},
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
    check_consumer(cx.local, &queue, Kind::Pull).await?;
    let limit = limits::MESSAGES_PER_COMMAND_MAX as u32;
    let max = within("max", body.max.unwrap_or(1), 1..=limit)?;
    let timeout = body.timeout_s;
    let timeout =
        timeout.map(|timeout| within("timeout_s", timeout, 1..=limits::LEASE_SECONDS_MAX));
    let timeout = timeout.transpose()?;
    let wait = within("wait_s", body.wait_s.unwrap_or(0), 0..=WAIT_SECONDS_MAX)?;
    // The fingerprint omits the wait, which a retry may shorten. Its text is a stored format.
    let content = format!("{max} {timeout:?}");
    let pull = managed::Pull {
        tube: queue.clone(),
        max,
        bytes_max: cx.local.pulled_bytes_max(),
        timeout: timeout.map(Seconds),
        wait: Some(Seconds(wait)),
        lease: true,
        only: None,
        worker: Some(cx.caller.as_worker(Protocol::Http)),
        request: request_id(cx, "pull", content.as_bytes())?,
    };
    let _waiting = (wait > 0)
        .then(|| cx.local.reserve_wait(cx.caller))
        .transpose()?;
    let delivered = cx.local.execute(pull).await?;
    recheck_consumer(cx.local, &queue, &delivered).await?;
    let guard = LeaseGuard::new(cx.local, !delivered.is_empty());
    let reply = respond(cx.local, &queue, delivered, query.encoding).await;
    // The leases of a deleted queue no longer exist.
    if reply
        .as_ref()
        .err()
        .is_none_or(|problem| problem.code() == Code::QueueNotFound)
    {
        guard.disarm();
    }
    reply
}

async fn respond(
    local: &LocalQueues,
    queue: &TubeName,
    delivered: Vec<Delivered>,
    encoding: Encoding,
) -> Result<Reply<PulledMessages>, Problem> {
    let read = |replica: &StateView<'_>| (replica.machine.queue(queue, replica.now), replica.now);
    let (view, now) = local.read_local(read)?;
    let view = view.filter(|view| view.managed.is_some());
    // An empty poll writes no log entry, so nothing has checked yet that the queue exists.
    let view = view.ok_or_else(|| Problem::no_queue(queue.as_str()))?;
    let max_retries = view.managed.and_then(|managed| managed.policy.max_retries);

    let bytes: usize = delivered.iter().map(|it| it.body.bytes() as usize).sum();
    let permit = match local.reserve_memory(queue.as_str(), bytes).await {
        Ok(permit) => permit,
        Err(problem) => {
            // An earlier response may have delivered the replayed ones.
            let new = delivered.iter().filter(|it| !it.replayed);
            release(local, queue, new.map(lease_of).collect()).await;
            return Err(problem);
        }
    };
    let replayed = delivered.iter().any(|it| it.replayed);
    let mut messages = Vec::with_capacity(delivered.len());
    for Delivered { message, body, .. } in delivered {
        let mut message = render::delivery(&message, max_retries, now);
        message.set_body(&read_body(body).await?, encoding);
        messages.push(message);
    }
    let paused = messages.is_empty() && view.paused.is_some();
    Ok(Reply::from(PulledMessages {
        messages,
        paused,
        replayed,
    })
    .with_permit(permit))
}
