//! Validates a change to a queue without applying it.
//!
//! This is a route rather than a parameter of `PATCH`, because a node that does not know a
//! parameter would ignore it and apply the change.

use trellis_api::{
    Problem, Request, fields::message_id, from_body::BodySample, queues::Preview, routes,
    settings::Settings,
};
use trellis_push::{Annotations, Secret};
use trellis_queue::{
    WaitingCursor,
    managed::{BodyRule, Policy, SetQueue},
};
use trellis_types::{Seconds, TubeName, limits};

use super::{
    change::{self, Omitted},
    consumer,
    settings::{check_dead_letter_queue, check_fifo},
};
use crate::{context::Context, messages::scan::examine_bodies};

/// A preview also counts the messages that would expire within this time. That exposes a retention
/// given in the wrong unit, even if no message is old enough yet.
const EXPIRY_LOOKAHEAD: Seconds = Seconds(60);
/// The number of messages that are counted before other tasks get their turn.
const MESSAGES_PER_READ: usize = 2_000;
const SAMPLES_MAX: usize = 10;
/// The samples come from this many of the newest jobs in all tubes, which takes some milliseconds.
const SAMPLE_EXAMINED_MAX: usize = 1_000_000;

pub(crate) async fn preview(
    cx: &Context<'_>,
    request: Request<routes::PreviewQueue>,
) -> Result<Preview, Problem> {
    let Request {
        path: name,
        body: change,
        ..
    } = request;
    let (view, _) = cx.local.queue(&name).await?;
    let managed = view.and_then(|view| view.managed);
    let before = managed.as_ref().map(|managed| managed.policy.clone());
    let before = before.unwrap_or_default();
    let (policy, annotations) = change::apply(
        cx.local,
        &name,
        managed.as_ref(),
        &change.settings,
        Omitted::Kept,
    )?;
    check_dead_letter_queue(cx.local, cx.caller, &name, managed.as_ref(), &policy)?;
    check_fifo(&name, managed.as_ref(), &policy)?;
    let mut set = SetQueue {
        tube: name.clone(),
        version: None,
        // The dead-letter queue is left out of the check, because the caller may be about to create
        // it.
        policy: Policy {
            dead_letter_queue: None,
            ..policy.clone()
        },
        salt: 0,
        queues_max: None,
        annotations,
    };
    cx.local
        .read_local(|replica| replica.machine.check_set_queue(&set))??;
    let mut same_headers = false;
    if let Some(consumer) = &change.consumer {
        let valid = consumer::validate(cx.local, &name, consumer).await?;
        let mut annotations = Annotations::read(&set.annotations);
        let current = annotations.consumer.as_ref();
        same_headers = current.is_some_and(|value| Some(&value.headers) == valid.1.as_ref());
        // Check again with the consumer, because its annotations count toward the memory limit.
        let secret = Secret::random();
        consumer::set_consumer(&mut annotations, &mut set.policy, consumer, &valid, &secret)?;
        set.annotations = annotations.to_bytes().into();
        cx.local
            .read_local(|replica| replica.machine.check_set_queue(&set))??;
    }
    let starts_dropping = managed.is_some()
        && ((policy.drops_exhausted() && !before.drops_exhausted())
            || (policy.drops_rejected() && !before.drops_rejected()));
    let is_shorter = |new: &Seconds| before.retention.is_none_or(|old| new.0 < old.0);
    let retention = policy.retention.filter(is_shorter);
    let history_limits = |policy: &Policy| {
        let bytes = policy
            .history_bytes
            .unwrap_or(limits::HISTORY_BYTES_DEFAULT);
        (policy.history, bytes)
    };
    let (old, new) = (history_limits(&before), history_limits(&policy));
    let level = cx.local.feature_level()?;
    let failed_job_period = policy.failed_job_period(level);
    let has_less_history =
        new.0 < old.0 || new.1 < old.1 || failed_job_period < before.failed_job_period(level);
    let now = cx.local.catch_up().await?;
    let soon = now.after(EXPIRY_LOOKAHEAD);
    let mut preview = Preview {
        settings: Some(Settings::from(&policy)),
        starts_dropping,
        same_headers,
        keeps_failed_jobs: failed_job_period == Some(Policy::NO_PERIOD),
        ..Preview::default()
    };
    if has_less_history {
        preview.discards_history = (cx.local).read_local(|replica| {
            replica
                .machine
                .count_history_over_limits(&name, &policy, soon)
        })?;
    }
    if let Some(rule) = change.settings.from_body.and(policy.from_body) {
        preview.samples = sample(cx, &name, &rule).await?;
    }
    let mut next = Some(WaitingCursor::FIRST);
    while let Some((start, retention)) = next.zip(retention) {
        let name = name.clone();
        let read = cx.local.read_page_after(now, move |replica| {
            let mut messages = replica.machine.expiry_times(&name, retention, start);
            for (_, at) in messages.by_ref().take(MESSAGES_PER_READ) {
                preview.discards += u64::from(at <= now);
                preview.discards_soon += u64::from(now < at && at <= soon);
            }
            (preview, messages.next().map(|(position, _)| position))
        });
        (preview, next) = read.await?;
    }
    Ok(preview)
}

/// Returns what `rule` finds in the newest messages.
async fn sample(
    cx: &Context<'_>,
    queue: &TubeName,
    rule: &BodyRule,
) -> Result<Vec<BodySample>, Problem> {
    let (queue, rule) = (queue.clone(), rule.clone());
    let dialect = cx
        .local
        .read_local(|replica| replica.machine.json_dialect())?;
    let newest = cx
        .local
        .read_page(move |replica| {
            let tube = replica.machine.tube_id(&queue).into_iter();
            let newest =
                tube.flat_map(|tube| replica.machine.newest_messages(tube, SAMPLE_EXAMINED_MAX));
            replica.with_bodies(newest.take(SAMPLES_MAX).collect())
        })
        .await?;
    examine_bodies(cx.local, newest, usize::MAX, move |message, content| {
        let found = rule.read(content?.body, dialect);
        Some(BodySample {
            id: message_id(message.job),
            key: found.key,
            labels: found.labels.into_iter().collect(),
            dedup_hash: found.dedup.map(|dedup| format!("{:016x}", dedup.hash[0])),
        })
    })
    .await
}
