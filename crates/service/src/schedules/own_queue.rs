//! The queue through which a schedule with a URL delivers its webhooks.

use trellis_api::{Code, Precondition, Problem};
use trellis_push::{Annotations, DeliveryKind, Schedule};
use trellis_queue::managed::DocumentKind;
use trellis_types::{TubeName, shell_word};

use super::version::version_of;
use crate::{
    context::Context,
    local::LocalQueues,
    queues::{
        consumer::{change_consumer, check_origin, earlier_secret, new_secret, set_receiver},
        settings::update,
    },
};

/// The result of [`put`].
#[derive(Default)]
pub(super) struct Prepared {
    /// The signing secret, if this request generated it.
    pub(super) secret: Option<String>,
    /// Whether the queue still has the schedule's previous URL. It keeps that until the schedule
    /// itself has been saved.
    pub(super) has_other_url: bool,
}

/// Checks that `url` would receive neither the runs of an earlier schedule nor the headers of
/// another origin. Changes nothing.
pub(super) async fn check(
    local: &LocalQueues,
    queue: &TubeName,
    url: &str,
    previous: Option<&Schedule>,
) -> Result<(), Problem> {
    let Some(view) = local.queue(queue).await?.0 else {
        return Ok(());
    };
    let pending = view.ready + view.delayed + view.in_flight;
    if !is_used_by(previous, queue) && pending + view.buried > 0 {
        let detail = format!(
            "the queue {queue} has runs of an earlier schedule ({pending} still being tried, {} buried), which would \
             go to the new URL: delete them with `trellis queues delete {}`, or choose another name",
            view.buried,
            shell_word(queue)
        );
        return Err(Problem::new(Code::NotEmpty, detail));
    }
    let annotations = view.managed.map(|managed| managed.annotations);
    let annotations = Annotations::read(&annotations.unwrap_or_default());
    // `put` discards the webhook of an earlier schedule.
    if previous.is_none() && annotations.of_schedule {
        return Ok(());
    }
    check_headers(&annotations, queue, url)
}

fn is_used_by(schedule: Option<&Schedule>, queue: &TubeName) -> bool {
    schedule.is_some_and(|schedule| schedule.queue == queue.as_str())
}

fn check_headers(annotations: &Annotations, queue: &TubeName, url: &str) -> Result<(), Problem> {
    let advice = format!(
        "first run `trellis webhooks set {} --url URL` with --header or --no-headers",
        shell_word(queue)
    );
    check_origin(annotations, url, &advice)
}

/// Creates or updates the queue of the schedule `name`. The caller must have checked the URL.
pub(super) async fn put(
    cx: &Context<'_>,
    name: &str,
    queue: &TubeName,
    url: &str,
    precondition: Precondition,
) -> Result<Prepared, Problem> {
    let candidate = new_secret(cx, "schedule", queue).await?;
    let mut result = Prepared::default();
    let changed = update(cx.local, queue, |managed| {
        let (mut annotations, mut policy) = match managed {
            Some(managed) => (
                Annotations::read(&managed.annotations),
                managed.policy.clone(),
            ),
            None => Default::default(),
        };
        // A concurrent request may have created the schedule, or changed it or its URL.
        let document = cx.local.read_local(|replica| {
            let document = replica.machine.document(DocumentKind::Schedule, name)?;
            Some(document.value.clone())
        })?;
        let current = document.and_then(|value| Schedule::read(&value));
        let version = current
            .as_ref()
            .map_or(0, |schedule| version_of(cx.local, name, schedule));
        precondition.check(version)?;
        // A removed schedule may leave its queue, and so does an interrupted creation. The new
        // schedule must have a secret that its client sees, and none of the old headers.
        if current.is_none()
            && annotations.of_schedule
            && annotations
                .consumer
                .as_ref()
                .is_none_or(|found| candidate.find_original(&found.secrets).is_none())
        {
            annotations.consumer = None;
        }
        check_headers(&annotations, queue, url)?;
        annotations.of_schedule = true;
        let receiver = annotations
            .consumer
            .as_ref()
            .filter(|found| found.kind == DeliveryKind::Url);
        result.has_other_url =
            is_used_by(current.as_ref(), queue) && receiver.is_some_and(|found| found.url != url);
        result.secret = if result.has_other_url {
            None
        } else {
            set_receiver(&mut annotations, &mut policy, url, None, &candidate)
        };
        Ok((policy, annotations.to_bytes().into()))
    });
    changed.await?;
    Ok(result)
}

/// Returns the secret that [`put`] has generated in an earlier attempt of this request.
pub(super) async fn secret_of_earlier_attempt(
    cx: &Context<'_>,
    queue: &TubeName,
) -> Result<Option<String>, Problem> {
    let candidate = new_secret(cx, "schedule", queue).await?;
    let annotations = read_annotations(cx.local, queue)?;
    Ok(earlier_secret(&annotations, &candidate))
}

/// Returns the newest signing secret of the queue's webhook.
pub(super) fn current_secret(
    local: &LocalQueues,
    queue: &TubeName,
) -> Result<Option<String>, Problem> {
    let consumer = read_annotations(local, queue)?.consumer;
    Ok(consumer.and_then(|found| found.secrets.first().map(|secret| secret.text().to_owned())))
}

fn read_annotations(local: &LocalQueues, queue: &TubeName) -> Result<Annotations, Problem> {
    let stored = local.read_local(|replica| replica.machine.annotations(queue).cloned())?;
    Ok(Annotations::read(&stored.unwrap_or_default()))
}

/// Marks a schedule's own queue so that the scheduler deletes it once it is unused. Earlier
/// releases created these queues without the mark.
pub(super) async fn mark(
    local: &LocalQueues,
    own_queue: &TubeName,
    schedule: Option<&Schedule>,
) -> Result<(), Problem> {
    if !is_used_by(schedule, own_queue) {
        return Ok(());
    }
    let marked = change_consumer(local, own_queue, |annotations, _, _| {
        annotations.of_schedule = true;
        Ok(())
    });
    // The mark only enables cleanup, so these errors, such as full memory, must not prevent the
    // change to the schedule.
    let ignored = [Code::QueueNotFound, Code::QueueClosed, Code::MemoryFull];
    match marked.await {
        Err(problem) if !ignored.contains(&problem.code()) => Err(problem),
        _ => Ok(()),
    }
}
