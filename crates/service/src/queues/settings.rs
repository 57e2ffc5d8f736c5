//! Creating, showing, changing and pausing a queue.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use trellis_api::{
    Code, Precondition, Problem, Request, fields::check_range, queues::Queue, routes,
    sqs::has_fifo_name,
};
use trellis_push::Annotations;
use trellis_queue::managed::{ExhaustedAction, ManagedView, Policy, QueueView, SetQueue};
use trellis_types::{Seconds, Timestamp, TubeName, limits};

use super::{
    change::{self, Omitted},
    refused_reports::vanished_tube,
    render,
    share::claim_queue,
};
use crate::{
    auth::access::Caller,
    context::{Context, Reply},
    local::{LocalQueues, StateView},
    routing::placement::check_same_group,
};

/// The maximum number of attempts at a change that conflicts with concurrent ones.
pub(crate) const ATTEMPTS_MAX: usize = 5;
/// Load balancers and SDKs commonly give up on a response after a minute.
const SETTINGS_WAIT_MAX: Duration = Duration::from_secs(45);

pub(crate) async fn show(
    cx: &Context<'_>,
    request: Request<routes::ShowQueue>,
) -> Result<Reply<Queue>, Problem> {
    respond(
        cx.local,
        cx.caller,
        &request.path,
        cx.local.queue(&request.path).await?,
    )
    .await
}

async fn respond(
    local: &LocalQueues,
    caller: &Caller,
    name: &TubeName,
    (view, now): (Option<QueueView>, Timestamp),
) -> Result<Reply<Queue>, Problem> {
    let (view, now) = match view {
        Some(view) => (view, now),
        None => vanished_tube(local, name, Problem::no_queue(name.as_str())).await?,
    };
    let queue = render::queue(local, caller, &view, now).await;
    let version = queue.version;
    Ok(Reply::from(queue).with_version(version))
}

pub(crate) async fn put(
    cx: &Context<'_>,
    request: Request<routes::PutQueue>,
) -> Result<Reply<Queue>, Problem> {
    let Request {
        path: name,
        precondition,
        body,
        ..
    } = request;
    let replace = |managed: Option<&ManagedView>| {
        change::apply(cx.local, &name, managed, &body, Omitted::Reset)
    };
    claim_queue(cx.local, cx.caller, &name).await?;
    change(cx.local, cx.caller, &name, precondition, replace).await
}

pub(crate) async fn patch(
    cx: &Context<'_>,
    request: Request<routes::PatchQueue>,
) -> Result<Reply<Queue>, Problem> {
    let Request {
        path: name,
        precondition,
        body,
        ..
    } = request;
    let merge = |managed: Option<&ManagedView>| match managed {
        Some(_) => change::apply(cx.local, &name, managed, &body, Omitted::Kept),
        None => Err(Problem::no_queue(name.as_str())),
    };
    change(cx.local, cx.caller, &name, precondition, merge).await
}

/// Checks a dead-letter queue that `policy` newly sets. It must be in the same group, it must
/// accept this queue as a source, and the caller must be allowed to send to it.
pub fn check_dead_letter_queue(
    local: &LocalQueues,
    caller: &Caller,
    name: &TubeName,
    before: Option<&ManagedView>,
    policy: &Policy,
) -> Result<(), Problem> {
    let previous = before.and_then(|before| before.policy.dead_letter_queue.as_ref());
    if let Some(queue) = &policy.dead_letter_queue
        && previous != Some(queue)
    {
        caller.check_send(queue.as_str())?;
        check_same_group(local, name, "dead_letter_queue", queue)?;
        let annotations =
            local.read_local(|replica| replica.machine.annotations(queue).cloned())?;
        let allowed = Annotations::read(&annotations.unwrap_or_default()).allowed_sources;
        if allowed.is_some_and(|allowed| !allowed.iter().any(|source| source == name.as_str())) {
            let detail =
                format!("the RedriveAllowPolicy of {queue} does not allow {name} as a source");
            return Err(Problem::contradiction("dead_letter_queue", &detail));
        }
    }
    Ok(())
}

/// Refuses to turn off key ordering in an SQS FIFO queue. SQS clients rely on the order, and SQS
/// does not allow a queue's type to change.
pub(super) fn check_fifo(
    name: &TubeName,
    before: Option<&ManagedView>,
    policy: &Policy,
) -> Result<(), Problem> {
    let was_fifo = |before: &ManagedView| {
        has_fifo_name(name)
            && before.policy.per_key.ordered
            && Annotations::read(&before.annotations).sqs.is_some()
    };
    if !policy.per_key.ordered && before.is_some_and(was_fifo) {
        Err(Problem::contradiction(
            "per_key",
            "an SQS FIFO queue must keep per_key.ordered",
        ))
    } else {
        Ok(())
    }
}

async fn change(
    local: &LocalQueues,
    caller: &Caller,
    name: &TubeName,
    precondition: Precondition,
    modify: impl Fn(Option<&ManagedView>) -> Result<(Policy, Bytes), Problem>,
) -> Result<Reply<Queue>, Problem> {
    let changed = update(local, name, |managed| {
        let version = managed.map_or(0, |managed| managed.version);
        precondition.check(version)?;
        let (policy, annotations) = modify(managed)?;
        check_dead_letter_queue(local, caller, name, managed, &policy)?;
        check_fifo(name, managed, &policy)?;
        Ok((policy, annotations))
    });
    changed.await?;
    wait_for_settings(local, name).await?;
    // A node replies only after it has applied the command, so a local read sees it.
    respond(
        local,
        caller,
        name,
        local.read_local(|replica| (replica.machine.queue(name, replica.now), replica.now))?,
    )
    .await
}

/// Waits until the queue's settings apply to all its messages, for at most [`SETTINGS_WAIT_MAX`].
pub async fn wait_for_settings(local: &LocalQueues, name: &TubeName) -> Result<(), Problem> {
    let deadline = Instant::now() + SETTINGS_WAIT_MAX;
    let is_pending = |replica: &StateView<'_>| {
        let view = replica.machine.queue(name, replica.now);
        view.and_then(|view| view.managed)
            .is_some_and(|queue| queue.reindexing > 0)
    };
    while local.read_local(is_pending)? && Instant::now() < deadline {
        sleep(Duration::from_millis(limits::REINDEXING_INTERVAL_MS)).await;
    }
    Ok(())
}

/// Reads, modifies and writes a queue's policy and annotations. After a concurrent change it tries
/// again, up to [`ATTEMPTS_MAX`] attempts in all. Returns the queue's resulting version.
pub(crate) async fn update(
    local: &LocalQueues,
    name: &TubeName,
    modify: impl FnMut(Option<&ManagedView>) -> Result<(Policy, Bytes), Problem>,
) -> Result<u64, Problem> {
    update_queue(local, name, modify).await
}

/// As `update`, for a frontend with its own error type: reads, modifies and writes a queue's policy
/// and annotations.
pub async fn update_queue<E: From<Problem>>(
    local: &LocalQueues,
    name: &TubeName,
    mut modify: impl FnMut(Option<&ManagedView>) -> Result<(Policy, Bytes), E>,
) -> Result<u64, E> {
    for _ in 0..ATTEMPTS_MAX {
        let (view, _) = local.queue(name).await?;
        let managed = view.and_then(|view| view.managed);
        let (mut policy, annotations) = modify(managed.as_ref())?;
        if managed.is_none() {
            policy.exhausted.get_or_insert(ExhaustedAction::Bury);
        }
        let set = SetQueue {
            tube: name.clone(),
            version: Some(managed.map_or(0, |managed| managed.version)),
            policy,
            salt: rand::random(),
            queues_max: None,
            annotations,
        };
        match local.execute(set).await {
            Err(problem) if problem.code() == Code::Conflict => {}
            result => return result.map_err(E::from),
        }
    }
    Err(Problem::new(
        Code::Conflict,
        "other requests keep changing the queue: try again",
    )
    .into())
}

pub(crate) async fn pause(
    cx: &Context<'_>,
    request: Request<routes::PauseQueue>,
) -> Result<(), Problem> {
    let Request {
        path: name, body, ..
    } = request;
    let seconds = check_range("for_s", body.for_s.unwrap_or(u32::MAX), 1..=u32::MAX)?;
    cx.local.pause(&name, Seconds(seconds)).await
}

pub(crate) async fn resume(
    cx: &Context<'_>,
    request: Request<routes::ResumeQueue>,
) -> Result<(), Problem> {
    let Request { path: name, .. } = request;
    cx.local.pause(&name, Seconds(0)).await
}
