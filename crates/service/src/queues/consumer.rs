//! Setting the consumer of a queue, and its webhook secrets.

use bytes::Bytes;
use trellis_api::{
    Code, Problem, Request,
    consumer::{Consumer, ConsumerKind, NewConsumer},
    fields::within,
    routes,
};
use trellis_push::{Consumer as StoredConsumer, Kind, Notes, Schedule, Secret};
use trellis_queue::managed::Policy;
use trellis_types::TubeName;

use super::{render, settings::update};
use crate::{
    context::Context, error::command_problem, idempotency::lenient_request_id, local::LocalQueues,
};

/// The default concurrency of a webhook queue.
const CONCURRENCY: u32 = 10;
/// The default and the longest time for which an old secret still signs webhooks, in seconds.
const OVERLAP: u32 = 24 * 3_600;
const OVERLAP_MAX: u32 = 30 * 24 * 3_600;
const OUTAGE_GRACE_MAX: u32 = 30 * 24 * 3_600;
const URL_BYTES_MAX: usize = 2_048;
/// The most queues with a consumer in one group.
const RECEIVERS_MAX: usize = 5_000;

pub(crate) async fn put(
    cx: &Context<'_>,
    request: Request<routes::PutConsumer>,
) -> Result<Consumer, Problem> {
    let Request {
        path: queue, body, ..
    } = request;
    let given = validate(cx.local, &queue, &body).await?;
    let (concurrency, grace) = (body.concurrency, body.outage_grace_s);
    let url = body.url.unwrap_or_default();
    if body.kind == ConsumerKind::Url {
        check_exists(cx.local, &queue).await?;
        cx.local.push()?.begin().await.map_err(command_problem)?;
    }
    let fresh = new_secret(cx, "consumer", &queue)?;
    let mut generated = None;
    let response = change(cx.local, &queue, |notes, policy| {
        policy.concurrency = concurrency.or(policy.concurrency);
        generated = match body.kind {
            ConsumerKind::Url => set_receiver(notes, policy, &url, given.as_ref(), &fresh),
            ConsumerKind::Pull => {
                notes.consumer = None;
                None
            }
            ConsumerKind::Function => {
                notes.consumer = Some(StoredConsumer::new(Kind::Function));
                None
            }
        };
        if let Some(consumer) = notes.consumer.as_mut().filter(|it| it.kind == Kind::Url) {
            consumer.outage_grace_s = grace.or(consumer.outage_grace_s);
            // Setting the same URL again closes the circuit breaker.
            consumer.version = rand::random();
        }
        Ok(())
    });
    let response = response.await?;
    tracing::info!(%queue, kind = ?body.kind, url, by = ?cx.caller, "queue consumer changed");
    Ok(Consumer {
        secret: generated,
        ..response
    })
}

pub(crate) async fn delete(
    cx: &Context<'_>,
    request: Request<routes::DeleteConsumer>,
) -> Result<(), Problem> {
    let Request { path: queue, .. } = request;
    let removed = change(cx.local, &queue, |notes, _| {
        notes.consumer = None;
        Ok(())
    });
    removed.await.map(|_| ())
}

pub(crate) async fn rotate_secret(
    cx: &Context<'_>,
    request: Request<routes::RotateSecret>,
) -> Result<Consumer, Problem> {
    let Request {
        path: queue,
        body: rotation,
        ..
    } = request;
    let overlap = rotation.overlap_s.unwrap_or(OVERLAP);
    let overlap = within("overlap_s", overlap, 0..=OVERLAP_MAX)?;
    let now = u64::try_from(cx.local.push()?.now()).unwrap_or_default();
    let fresh = new_secret(cx, "rotate", &queue)?;
    let mut secret = fresh.clone();
    let changed = change(cx.local, &queue, |notes, _| {
        // A conflict repeats this, and the original may be gone by then.
        secret = fresh.clone();
        let consumer = notes.consumer.as_mut();
        let consumer = consumer.filter(|consumer| consumer.kind == Kind::Url);
        let consumer = consumer.ok_or_else(|| {
            let detail = "only a queue with a webhook has a secret";
            Problem::new(Code::Contradiction, detail)
        })?;
        if let Some(original) = fresh.find_original(&consumer.secrets) {
            secret = original.clone();
            return Ok(());
        }
        let until = now.saturating_add(overlap.into());
        let old = std::mem::take(&mut consumer.secrets).into_iter();
        let old = old.map(|secret| secret.ending(until));
        let old = old.filter(|secret| secret.is_valid(now));
        consumer.secrets = [fresh.clone()].into_iter().chain(old).take(10).collect();
        Ok(())
    });
    let response = changed.await?;
    Ok(Consumer {
        secret: Some(secret.text().to_owned()),
        ..response
    })
}

/// Validates the request without changing anything. Returns the secret that it specifies.
pub(super) async fn validate(
    local: &LocalQueues,
    queue: &TubeName,
    body: &NewConsumer,
) -> Result<Option<Secret>, Problem> {
    within("concurrency", body.concurrency.unwrap_or(1), 1..=u32::MAX)?;
    let given = body.secret.as_deref().map(Secret::parse).transpose();
    let given = given.map_err(|why| Problem::malformed("secret", why))?;
    let (url, grace) = (body.url.as_deref().unwrap_or_default(), body.outage_grace_s);
    within("outage_grace_s", grace.unwrap_or(0), 0..=OUTAGE_GRACE_MAX)?;
    match body.kind {
        ConsumerKind::Url => check_url(local, queue, url).await?,
        _ if grace.is_some() => {
            let detail = "only the kind \"url\" has an outage grace period";
            return Err(Problem::contradiction("outage_grace_s", detail));
        }
        _ if !url.is_empty() => {
            return Err(Problem::contradiction(
                "url",
                "only the kind \"url\" has a URL",
            ));
        }
        _ if given.is_some() => {
            let detail = "only the kind \"url\" has a secret";
            return Err(Problem::contradiction("secret", detail));
        }
        _ => {}
    }
    Ok(given)
}

/// Creates or updates the queue of a URL schedule. Returns its secret if that is new. Call [`check_url`] first.
pub(crate) async fn put_schedule_queue(
    cx: &Context<'_>,
    queue: &TubeName,
    url: &str,
    is_new_schedule: bool,
) -> Result<Option<String>, Problem> {
    let fresh = new_secret(cx, "schedule", queue)?;
    let mut generated = None;
    let changed = update(cx.local, queue, |managed| {
        let (mut notes, mut policy) = match managed {
            Some(managed) => (Notes::read(&managed.notes), managed.policy.clone()),
            None => Default::default(),
        };
        // An interrupted creation leaves a queue that was never used, with a secret that was never shown.
        if is_new_schedule
            && notes.of_schedule
            && notes
                .consumer
                .as_ref()
                .is_none_or(|it| fresh.find_original(&it.secrets).is_none())
            && managed.is_some_and(|it| it.totals.arrivals() == 0)
        {
            notes.consumer = None;
        }
        notes.of_schedule = true;
        generated = set_receiver(&mut notes, &mut policy, url, None, &fresh);
        Ok((policy, notes.to_bytes().into()))
    });
    changed.await?;
    Ok(generated)
}

/// Lets the scheduler delete a schedule's own queue once it is unused. Earlier releases did not mark these queues.
pub(crate) async fn mark_schedule_queue(
    local: &LocalQueues,
    own_queue: &TubeName,
    schedule: Option<&Schedule>,
) -> Result<(), Problem> {
    if schedule.is_none_or(|schedule| schedule.queue != own_queue.as_str()) {
        return Ok(());
    }
    let marked = change(local, own_queue, |notes, _| {
        notes.of_schedule = true;
        Ok(())
    });
    match marked.await {
        Err(problem) if !matches!(problem.code(), Code::QueueNotFound | Code::QueueClosed) => {
            Err(problem)
        }
        _ => Ok(()),
    }
}

fn new_secret(cx: &Context<'_>, kind: &str, queue: &TubeName) -> Result<Secret, Problem> {
    let request = lenient_request_id(cx.raw, kind, queue.as_str());
    Ok(Secret::random().generated_by(request.map(|it| it.hash), cx.local.push()?.now()))
}

/// Makes the consumer a webhook receiver. Existing secrets are kept unless one is given. Returns the secret
/// that this request, or an earlier attempt of it, has generated.
fn set_receiver(
    notes: &mut Notes,
    policy: &mut Policy,
    url: &str,
    given: Option<&Secret>,
    fresh: &Secret,
) -> Option<String> {
    let before = notes.consumer.take();
    let mut consumer = StoredConsumer::new(Kind::Url);
    url.clone_into(&mut consumer.url);
    policy.concurrency = policy.concurrency.or(Some(CONCURRENCY));
    consumer.outage_grace_s = before.as_ref().and_then(|it| it.outage_grace_s);
    let unchanged = before
        .as_ref()
        .filter(|it| it.url == url && it.stopped.is_none());
    consumer.version = unchanged.map_or_else(rand::random, |it| it.version);
    let secrets = before.map(|before| before.secrets).unwrap_or_default();
    let is_new = given.is_none() && secrets.is_empty();
    let generated = fresh
        .find_original(&secrets)
        .or(is_new.then_some(fresh))
        .map(|it| it.text().to_owned());
    consumer.secrets = match given {
        Some(given) => vec![given.clone()],
        None if is_new => vec![fresh.clone()],
        None => secrets,
    };
    notes.consumer = Some(consumer);
    generated
}

pub(crate) async fn check_exists(local: &LocalQueues, queue: &TubeName) -> Result<(), Problem> {
    let name = queue.clone();
    match local
        .read_linearizable(move |replica| replica.machine.is_queue(&name))
        .await?
    {
        true => Ok(()),
        false => Err(Problem::no_queue(queue.as_str())),
    }
}

/// Checks that a queue may send webhooks to this URL. Changes nothing.
pub(crate) async fn check_url(
    local: &LocalQueues,
    queue: &TubeName,
    url: &str,
) -> Result<(), Problem> {
    if url.is_empty() || url.len() > URL_BYTES_MAX {
        let detail = format!("the kind \"url\" requires a URL of at most {URL_BYTES_MAX} bytes");
        return Err(Problem::malformed("url", detail));
    }
    let push = local.push()?;
    let refused = |refused: trellis_push::AddressRefused| {
        Problem::new(Code::AddressRefused, refused.to_string()).with_field("url")
    };
    push.check(url).await.map_err(refused)?;
    let others = local.read_local(|replica| {
        let noted = replica.machine.noted().filter(|(name, _)| *name != queue);
        noted.count()
    })?;
    if others >= RECEIVERS_MAX {
        let detail =
            format!("the limit of {RECEIVERS_MAX} queues with a consumer has been reached");
        return Err(Problem::new(Code::MemoryFull, detail));
    }
    Ok(())
}

/// Changes the notes and policy of an existing queue.
async fn change(
    local: &LocalQueues,
    queue: &TubeName,
    mut modify: impl FnMut(&mut Notes, &mut Policy) -> Result<(), Problem>,
) -> Result<Consumer, Problem> {
    let mut response = None;
    let changed = update(local, queue, |managed| {
        let managed = managed.ok_or_else(|| Problem::no_queue(queue.as_str()))?;
        let (mut notes, mut policy) = (Notes::read(&managed.notes), managed.policy.clone());
        modify(&mut notes, &mut policy)?;
        let notes = Bytes::from(notes.to_bytes());
        response = render::consumer(&notes);
        Ok((policy, notes))
    });
    changed.await?;
    Ok(response.unwrap_or_default())
}
