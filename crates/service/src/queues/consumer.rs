//! Setting the consumer of a queue, and its webhook secrets.

use bytes::Bytes;
use trellis_api::{
    Code, Precondition, Problem, Request,
    consumer::{Consumer, ConsumerKind, NewConsumer},
    fields::check_range,
    routes,
};
use trellis_push::{
    Annotations, Consumer as StoredConsumer, DeliveryKind, Headers, Room, Secret, url_origin,
};
use trellis_queue::managed::Policy;
use trellis_types::TubeName;

use super::{render, settings::update};
use crate::{
    context::{Context, Reply},
    error::document_problem,
    idempotency::lenient_request_id,
    local::LocalQueues,
};

/// The default concurrency of a webhook queue.
const CONCURRENCY_DEFAULT: u32 = 10;
/// The default time for which a rotated secret still signs webhooks.
const OVERLAP_DEFAULT_S: u32 = 24 * 3_600;
const OVERLAP_MAX_S: u32 = 30 * 24 * 3_600;
const OUTAGE_GRACE_MAX_S: u32 = 30 * 24 * 3_600;
const URL_BYTES_MAX: usize = 2_048;
const ID_PREFIX_BYTES_MAX: usize = 32;
/// A webhook is refused if this many other queues of the group already have a consumer.
const CONSUMERS_MAX: usize = 5_000;

pub(crate) async fn put(
    cx: &Context<'_>,
    request: Request<routes::PutConsumer>,
) -> Result<Reply<Consumer>, Problem> {
    let Request {
        path: queue,
        body,
        precondition,
        ..
    } = request;
    let validate = || validate(cx.local, &queue, &body);
    let valid = cx.local.with_room(Room::Queue, validate).await?;
    if body.kind == ConsumerKind::Url {
        check_exists(cx.local, &queue).await?;
        cx.local
            .push()?
            .init_outgoing()
            .await
            .map_err(document_problem)?;
    }
    let candidate = new_secret(cx, "consumer", &queue).await?;
    let mut generated = None;
    let response = change_consumer(cx.local, &queue, |annotations, policy, version| {
        generated = match check_version(precondition, version, annotations, &candidate)? {
            Some(original) => Some(original),
            None => set_consumer(annotations, policy, &body, &valid, &candidate)?,
        };
        Ok(())
    });
    let response = response.await?;
    let receiver = url_origin(body.url.as_deref().unwrap_or_default());
    tracing::info!(%queue, kind = ?body.kind, receiver, by = ?cx.caller, "queue consumer changed");
    Ok(reply(response, generated))
}

fn reply(consumer: Consumer, secret: Option<String>) -> Reply<Consumer> {
    let version = consumer.version;
    Reply::from(Consumer { secret, ..consumer }).with_version(version)
}

/// Checks the precondition of a request that may generate a secret. If it fails because an earlier
/// attempt of the request has succeeded, returns the secret of that attempt, which the client could
/// not read otherwise. The caller must then change nothing.
fn check_version(
    precondition: Precondition,
    version: u64,
    annotations: &Annotations,
    candidate: &Secret,
) -> Result<Option<String>, Problem> {
    match precondition.check(version) {
        Ok(()) => Ok(None),
        Err(conflict) => earlier_secret(annotations, candidate)
            .map(Some)
            .ok_or(conflict),
    }
}

/// Returns the secret that an earlier attempt of the request with this `candidate` has generated.
pub(crate) fn earlier_secret(annotations: &Annotations, candidate: &Secret) -> Option<String> {
    let original = candidate.find_original(&annotations.consumer.as_ref()?.secrets)?;
    Some(original.text().to_owned())
}

/// Applies a request, with the secret and headers that [`validate`] returned for it. `candidate`
/// becomes the secret if the webhook has none. Returns the secret if this request generated it.
pub(super) fn set_consumer(
    annotations: &mut Annotations,
    policy: &mut Policy,
    body: &NewConsumer,
    (given, headers): &(Option<Secret>, Option<Headers>),
    candidate: &Secret,
) -> Result<Option<String>, Problem> {
    let url = body.url.as_deref().unwrap_or_default();
    if body.kind != ConsumerKind::Url {
        remove_consumer(annotations, policy);
    } else if headers.is_none() {
        let advice = "specify the headers for the new URL, or remove them";
        check_origin(annotations, url, advice)?;
    }
    policy.concurrency = body.concurrency.or(policy.concurrency);
    let generated = match body.kind {
        ConsumerKind::Url => set_receiver(annotations, policy, url, given.as_ref(), candidate),
        ConsumerKind::Pull => None,
        ConsumerKind::Function => {
            annotations.consumer = Some(StoredConsumer::new(DeliveryKind::Function));
            None
        }
    };
    if let Some(consumer) = annotations
        .consumer
        .as_mut()
        .filter(|stored| stored.kind == DeliveryKind::Url)
    {
        consumer.outage_grace_s = body.outage_grace_s.or(consumer.outage_grace_s);
        consumer.added_concurrency &= body.concurrency.is_none();
        if let Some(headers) = headers {
            consumer.headers = headers.clone();
        }
        if let Some(prefix) = &body.id_prefix {
            consumer.id_prefix.clone_from(prefix);
        }
        // Change the version even if the URL is the same, so that setting a webhook again resets
        // its circuit breaker.
        consumer.version = rand::random();
    }
    Ok(generated)
}

/// Refuses a URL that would receive the custom headers of another origin. `advice` ends the error
/// message, and says how to make the change.
pub(crate) fn check_origin(
    annotations: &Annotations,
    url: &str,
    advice: &str,
) -> Result<(), Problem> {
    match &annotations.consumer {
        Some(current) if !current.headers.may_follow(&current.url, url) => {
            let detail = format!(
                "the custom headers ({}) were set for {}, and would be sent to {}; {advice}",
                current.headers.names().join(", "),
                url_origin(&current.url),
                url_origin(url),
            );
            Err(Problem::contradiction("url", &detail))
        }
        _ => Ok(()),
    }
}

pub(crate) async fn delete(
    cx: &Context<'_>,
    request: Request<routes::DeleteConsumer>,
) -> Result<(), Problem> {
    let Request {
        path: queue,
        precondition,
        ..
    } = request;
    let removed = change_consumer(cx.local, &queue, |annotations, policy, version| {
        precondition.check(version)?;
        remove_consumer(annotations, policy);
        Ok(())
    });
    removed.await.map(|_| ())
}

/// Removes the consumer, and the default concurrency limit that came with it unless that has been
/// changed since.
fn remove_consumer(annotations: &mut Annotations, policy: &mut Policy) {
    let was_added = annotations
        .consumer
        .take()
        .is_some_and(|consumer| consumer.added_concurrency);
    if was_added && policy.concurrency == Some(CONCURRENCY_DEFAULT) {
        policy.concurrency = None;
    }
}

pub(crate) async fn rotate_secret(
    cx: &Context<'_>,
    request: Request<routes::RotateSecret>,
) -> Result<Reply<Consumer>, Problem> {
    let Request {
        path: queue,
        body: rotation,
        precondition,
        ..
    } = request;
    let overlap = rotation.overlap_s.unwrap_or(OVERLAP_DEFAULT_S);
    let overlap = check_range("overlap_s", overlap, 0..=OVERLAP_MAX_S)?;
    let now = u64::try_from(cx.local.push()?.unix_time()).unwrap_or_default();
    let candidate = new_secret(cx, "rotate", &queue).await?;
    let mut original = None;
    let changed = change_consumer(cx.local, &queue, |annotations, _, version| {
        original = earlier_secret(annotations, &candidate);
        if original.is_some() {
            return Ok(());
        }
        precondition.check(version)?;
        let consumer = annotations.consumer.as_mut();
        let consumer = consumer.filter(|consumer| consumer.kind == DeliveryKind::Url);
        let consumer = consumer.ok_or_else(|| {
            let detail = "only a queue with a webhook has a secret";
            Problem::new(Code::Contradiction, detail)
        })?;
        let until = now.saturating_add(overlap.into());
        let old = std::mem::take(&mut consumer.secrets).into_iter();
        let old = old.map(|secret| secret.expiring_at(until));
        let old = old.filter(|secret| secret.is_valid(now));
        consumer.secrets = [candidate.clone()]
            .into_iter()
            .chain(old)
            .take(10)
            .collect();
        Ok(())
    });
    let response = changed.await?;
    let secret = original.unwrap_or_else(|| candidate.text().to_owned());
    Ok(reply(response, Some(secret)))
}

/// Validates the request without changing anything. Returns the secret and the headers that it
/// specifies.
pub(super) async fn validate(
    local: &LocalQueues,
    queue: &TubeName,
    body: &NewConsumer,
) -> Result<(Option<Secret>, Option<Headers>), Problem> {
    check_range("concurrency", body.concurrency.unwrap_or(1), 1..=u32::MAX)?;
    let given = body.secret.as_deref().map(Secret::parse).transpose();
    let given = given.map_err(|reason| Problem::malformed("secret", reason))?;
    let (url, grace) = (body.url.as_deref().unwrap_or_default(), body.outage_grace_s);
    check_range("outage_grace_s", grace.unwrap_or(0), 0..=OUTAGE_GRACE_MAX_S)?;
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
    let headers = body.headers.as_ref().map(Headers::parse).transpose();
    let headers = headers.map_err(|reason| Problem::malformed("headers", reason))?;
    if headers.as_ref().is_some_and(|value| !value.is_empty()) {
        check_url_option(body.kind, "headers")?;
    }
    if let Some(prefix) = body.id_prefix.as_ref().filter(|value| !value.is_empty()) {
        // A period would be ambiguous in the signed text, where it separates the ID from the
        // timestamp.
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if prefix.len() > ID_PREFIX_BYTES_MAX || !prefix.bytes().all(is_allowed) {
            let detail = format!(
                "the ID prefix may contain at most {ID_PREFIX_BYTES_MAX} letters, digits, hyphens and underscores"
            );
            return Err(Problem::malformed("id_prefix", detail));
        }
        check_url_option(body.kind, "id_prefix")?;
    }
    Ok((given, headers))
}

/// Checks an option that only webhooks have.
fn check_url_option(kind: ConsumerKind, field: &str) -> Result<(), Problem> {
    if kind != ConsumerKind::Url {
        let detail = format!("only the kind \"url\" accepts `{field}`");
        return Err(Problem::contradiction(field, &detail));
    }
    Ok(())
}

pub(crate) async fn new_secret(
    cx: &Context<'_>,
    kind: &str,
    queue: &TubeName,
) -> Result<Secret, Problem> {
    let request = lenient_request_id(cx, kind, queue.as_str());
    Ok(Secret::random().generated_by(
        request.map(|key| key.scoped_hash.unwrap_or(key.hash)),
        cx.local.push()?.unix_time(),
    ))
}

/// Makes the consumer a webhook receiver. Existing secrets are kept unless one is given. Returns
/// the secret that this request, or an earlier attempt of it, has generated.
pub(crate) fn set_receiver(
    annotations: &mut Annotations,
    policy: &mut Policy,
    url: &str,
    given: Option<&Secret>,
    candidate: &Secret,
) -> Option<String> {
    let before = annotations.consumer.take();
    let before = before.filter(|before| before.kind == DeliveryKind::Url);
    let mut consumer = StoredConsumer::new(DeliveryKind::Url);
    url.clone_into(&mut consumer.url);
    if let Some(before) = &before {
        consumer.outage_grace_s = before.outage_grace_s;
        consumer.headers = before.headers.clone();
        consumer.id_prefix.clone_from(&before.id_prefix);
        consumer.added_concurrency = before.added_concurrency;
    } else {
        consumer.id_prefix = StoredConsumer::random_id_prefix();
        consumer.added_concurrency = policy.concurrency.is_none();
        policy.concurrency.get_or_insert(CONCURRENCY_DEFAULT);
    }
    let unchanged = before
        .as_ref()
        .filter(|previous| previous.url == url && previous.stopped.is_none());
    consumer.version = unchanged.map_or_else(rand::random, |previous| previous.version);
    let secrets = before.map(|before| before.secrets).unwrap_or_default();
    let is_new = given.is_none() && secrets.is_empty();
    let generated = candidate
        .find_original(&secrets)
        .or(is_new.then_some(candidate))
        .map(|previous| previous.text().to_owned());
    consumer.secrets = match given {
        Some(given) => vec![given.clone()],
        None if is_new => vec![candidate.clone()],
        None => secrets,
    };
    annotations.consumer = Some(consumer);
    generated
}

pub(crate) async fn check_exists(local: &LocalQueues, queue: &TubeName) -> Result<(), Problem> {
    match local.queue(queue).await?.0 {
        Some(view) if view.managed.is_some() => Ok(()),
        Some(_) => Err(Problem::plain_tube(queue.as_str())),
        None => Err(Problem::no_queue(queue.as_str())),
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
    let refused = |refused: trellis_push::UrlPolicyError| {
        Problem::new(Code::AddressRefused, refused.to_string()).with_field("url")
    };
    push.check_url(url).await.map_err(refused)?;
    let others = local.read_local(|replica| {
        let with_consumer = replica
            .machine
            .queues_with_consumers()
            .filter(|(name, _)| *name != queue);
        with_consumer.count()
    })?;
    if others >= CONSUMERS_MAX {
        let detail =
            format!("the limit of {CONSUMERS_MAX} queues with a consumer has been reached");
        return Err(Problem::new(Code::MemoryFull, detail));
    }
    Ok(())
}

/// Changes the annotations and policy of an existing queue, and returns the resulting consumer.
/// `modify` also receives the version of the current consumer, which is 0 if there is none.
pub(crate) async fn change_consumer(
    local: &LocalQueues,
    queue: &TubeName,
    mut modify: impl FnMut(&mut Annotations, &mut Policy, u64) -> Result<(), Problem>,
) -> Result<Consumer, Problem> {
    let mut saved = Bytes::new();
    let changed = update(local, queue, |managed| {
        let managed = managed.ok_or_else(|| Problem::no_queue(queue.as_str()))?;
        let (mut annotations, mut policy) = (
            Annotations::read(&managed.annotations),
            managed.policy.clone(),
        );
        let version = if annotations.consumer.is_some() {
            managed.version
        } else {
            0
        };
        modify(&mut annotations, &mut policy, version)?;
        saved = Bytes::from(annotations.to_bytes());
        Ok((policy, saved.clone()))
    });
    let version = changed.await?;
    Ok(render::consumer(&saved, version).unwrap_or_default())
}
