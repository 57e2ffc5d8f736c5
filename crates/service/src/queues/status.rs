//! Explains whether a queue is delivering messages, and why not. The status is derived from the
//! replicated state and a census of the workers on each request.

mod backlog;
mod workers;

use trellis_api::{
    Problem,
    fields::message_id,
    queues::QueueSummary,
    status::{LastFailure, QueueCondition, QueueStatus, error_line},
};
use trellis_node::{Node, RunningJobs, WorkerCensus};
use trellis_push::{Annotations, DeliveryKind, OutgoingMode};
use trellis_queue::managed::{
    DeliveryBlocker, FailureRecord, ManagedView, MessageView, PerKeyPolicy, Phase, QueueActivity,
    QueueError, QueueView, Resolution,
};
use trellis_types::{Timestamp, TubeName, shell_word};

use self::{backlog::backlog_status, workers::Workers};
use crate::{
    auth::access::Caller, calendar::Calendar, failed_jobs::alarm::is_noticeable,
    visibility::Visibility,
};

/// The number of queues per read, which limits how long a read blocks `apply`.
const QUEUES_PER_READ: usize = 200;
/// The least time without progress after which a queue is stalled, however short its timeout is.
const STALL_S: u64 = 30;
/// A queue is failing after this many consecutive failures, however well it worked before.
const FAILING_STREAK: u64 = 5;
/// A queue is also failing if it has at least this many recent failures, and no more
/// acknowledgements than failures.
const FAILING_COUNT_MIN: u64 = 3;
/// This many acknowledgements after the latest failure show that a queue has recovered.
const RECOVERY_STREAK: u64 = 5;
/// After this many seconds, a failure no longer affects the status of a queue that has nothing to
/// deliver.
const FAILURE_AGE_MAX_S: u64 = 3_600;
/// A queue is reported as failing if, for this many minutes, its workers have postponed jobs and
/// finished none.
const POSTPONING_MINUTES: u64 = 3;
/// This many consecutive messages without a key show that the per-key settings do nothing.
const KEYLESS_STREAK: u64 = 100;
/// How long a queue's status shows a warning after a message's key could not be read from its body.
const UNREAD_KEY_AGE_MAX_S: u64 = 3_600;
/// A pause of at least this length, a year, is reported as lasting until the queue is resumed.
const TIMED_PAUSE_MAX_S: u64 = 365 * 86_400;

/// The state of a queue's webhook, apart from the queue's own settings.
struct WebhookState {
    outgoing: OutgoingMode,
    error: Option<String>,
}

/// What a status depends on, apart from the queue's activity and webhook.
#[derive(Default)]
struct Observations {
    workers: Workers,
    /// The key with the most ready messages, and their number.
    longest_key: Option<(String, u64)>,
    /// See [`backlog::is_falling_behind`].
    is_falling_behind: bool,
    has_refused_report: bool,
}

/// The status and the workers of a queue, as the API shows them.
#[derive(Default)]
pub(super) struct StatusAndWorkers {
    /// `None` if the queue no longer exists.
    pub(super) status: Option<QueueStatus>,
    pub(super) workers: Option<u64>,
    pub(super) workers_found: u64,
}

/// Assesses each queue as this node has applied it. A status names only queues that `caller` may
/// read.
pub(super) fn assess(
    node: &Node,
    census: &WorkerCensus,
    caller: &Caller,
    names: &[TubeName],
) -> Vec<StatusAndWorkers> {
    let clock = node.data_plane().cluster_time().unwrap_or_default();
    let outgoing = OutgoingMode::of(node);
    let reported = node.data_plane().tubes_with_refused_reports();
    let has_shards = node.groups().routing().is_some();
    let visibility = Visibility::of(caller);
    let mut assessments = Vec::with_capacity(names.len());
    for names in names.chunks(QUEUES_PER_READ) {
        let read = node.data_plane().with_machine(|machine| {
            let now = clock.max(machine.now());
            let states = names
                .iter()
                .map(|name| (machine.activity(name, now), machine.longest_key(name)));
            (states.collect::<Vec<_>>(), now)
        });
        let Some((states, now)) = read else {
            break;
        };
        // The annotations are parsed after the read, because the read blocks `apply`.
        for (name, (activity, longest_key)) in names.iter().zip(states) {
            let is_falling_behind = activity.as_ref().is_some_and(|activity| {
                node.data_plane().tube_series(|series| {
                    backlog::is_falling_behind(
                        activity,
                        series.steps(name, Resolution::Minute),
                        now,
                    )
                })
            });
            let observed = Observations {
                workers: Workers::of(name, census, has_shards, visibility.clone()),
                longest_key,
                is_falling_behind,
                has_refused_report: reported.contains(name),
            };
            let found = activity.map(|activity| {
                let error = receiver_error(&activity.queue, now);
                status(&activity, &WebhookState { outgoing, error }, &observed, now)
            });
            assessments.push(StatusAndWorkers {
                status: found.or_else(|| refused_report_status(name, &observed)),
                workers: observed.workers.count(),
                workers_found: observed.workers.found.count,
            });
        }
    }
    assessments
}

/// Sets the status and the workers of the listed queues, which must belong to this group.
pub fn add_statuses(
    node: &Node,
    census: &WorkerCensus,
    caller: &Caller,
    queues: &mut [QueueSummary],
) {
    let named = queues
        .iter_mut()
        .filter_map(|queue| Some((TubeName::parse(queue.name.as_bytes()).ok()?, queue)));
    let (names, queues): (Vec<_>, Vec<_>) = named.unzip();
    let assessments = assess(node, census, caller, &names);
    for (queue, assessment) in queues.into_iter().zip(assessments) {
        queue.status = assessment.status;
        queue.workers = assessment.workers;
        queue.workers_found = assessment.workers_found;
    }
}

pub(super) fn last_failure(failure: &FailureRecord, calendar: Calendar) -> LastFailure {
    LastFailure {
        message_id: message_id(failure.job),
        at: calendar.format(failure.at),
        age_s: calendar.now.seconds_since(failure.at),
        error: error_line(&failure.error),
    }
}

/// Returns the error of a webhook queue's latest delivery on any node, if that failed.
pub(crate) fn receiver_error(queue: &QueueView, now: Timestamp) -> Option<String> {
    let failure = unresolved_failure(queue, now).filter(|failure| !failure.is_rejection)?;
    Some(error_line(&failure.error))
}

/// Returns the latest failure, unless a message was acknowledged or the consumer changed since, or
/// it is outdated.
fn unresolved_failure(queue: &QueueView, now: Timestamp) -> Option<&FailureRecord> {
    let managed = queue.managed.as_ref()?;
    let has_work = queue.ready + queue.delayed + queue.in_flight > 0;
    // Unless the policy dropped the message, an operator has dealt with it.
    let has_cause = managed.has_failed_message || managed.policy.drops_rejected();
    managed.last_failure.as_deref().filter(|failure| {
        failure.streak > 0
            && failure.done == managed.totals.done
            && (has_work || (has_cause && now.seconds_since(failure.at) < FAILURE_AGE_MAX_S))
    })
}

fn new_status(
    code: QueueCondition,
    needs_attention: bool,
    detail: impl Into<String>,
) -> QueueStatus {
    QueueStatus {
        code,
        detail: detail.into(),
        needs_attention,
        flooding_key: None,
    }
}

/// Adds `next` to a status, which keeps its code.
fn combine(first: QueueStatus, next: QueueStatus) -> QueueStatus {
    QueueStatus {
        code: first.code,
        detail: format!("{} {}", first.detail, next.detail),
        needs_attention: first.needs_attention || next.needs_attention,
        flooding_key: first.flooding_key.or(next.flooding_key),
    }
}

/// Chooses the status of a queue. A reason that stops deliveries takes precedence over the expiry
/// or refusal of messages, which are usually its result. The detail mentions every loss and
/// refusal, whatever the code is.
fn status(
    activity: &QueueActivity,
    webhook_state: &WebhookState,
    observed: &Observations,
    now: Timestamp,
) -> QueueStatus {
    let queue = &activity.queue;
    if queue
        .managed
        .as_ref()
        .is_some_and(|managed| managed.deleting)
    {
        return new_status(
            QueueCondition::Deleting,
            false,
            "The queue is being deleted.",
        );
    }
    let stopped = pause_status(activity).or_else(|| webhook_status(activity, webhook_state));
    let dropping = dropping_status(activity, stopped.is_none());
    let failed_jobs = failed_jobs_status(activity);
    let failed_jobs = failed_jobs.or_else(|| refused_report_status(&queue.name, observed));
    let workers = &observed.workers;
    let backlog = if stopped.is_none() {
        backlog_status(
            activity,
            observed.longest_key.as_ref(),
            workers.found.earlier_wait_s,
            observed.is_falling_behind,
            now,
        )
    } else {
        None
    };
    let delivery = match (&stopped, &dropping) {
        (Some(_), _) => None,
        (None, Some(_)) => {
            obstacle_status(activity, workers, now).filter(|status| status.needs_attention)
        }
        (None, None) => match obstacle_status(activity, workers, now) {
            Some(obstacle) if obstacle.needs_attention => Some(obstacle),
            _ if failed_jobs.is_some() => None,
            obstacle => failing_status(activity, now).or(obstacle),
        },
    };
    let refused = activity
        .send_error
        .map(|error| send_error_status(error, queue.buried));
    let all = [
        stopped,
        dropping,
        delivery,
        failed_jobs,
        expiry_status(activity),
        refused,
        full_key_status(activity),
        missing_keys_status(queue),
        unread_key_status(activity, now),
    ];
    // Alerts select by code. A backlog must not hide its cause, such as failing deliveries, and a
    // harmless condition, such as a concurrency limit, must not hide a backlog.
    let condition = match (all.into_iter().flatten().reduce(combine), backlog) {
        (Some(cause), Some(backlog)) if cause.needs_attention || !backlog.needs_attention => {
            Some(combine(cause, backlog))
        }
        (Some(harmless), Some(backlog)) => Some(combine(backlog, harmless)),
        (cause, backlog) => cause.or(backlog),
    };
    let mut status = match (condition, buried_status(activity)) {
        (Some(condition), Some(buried)) => combine(condition, buried),
        (None, Some(buried)) if buried.needs_attention => buried,
        (None, Some(buried)) => combine(normal_status(activity, now), buried),
        (condition, None) => condition.unwrap_or_else(|| normal_status(activity, now)),
    };
    status.detail += &describe_orphans(&queue.name, &workers.running, now);
    status
}

/// Returns sentences to append about the jobs without a connected worker. They need no attention,
/// because their workers are usually still running.
fn describe_orphans(queue: &TubeName, running: &RunningJobs, now: Timestamp) -> String {
    let (has, returns, them) = match running.orphaned {
        0 => return String::new(),
        1 => ("has", "returns in", "it"),
        _ => ("have", "return within", "them"),
    };
    format!(
        " {} {has} no connected worker, and {returns} {} unless a worker finishes {them}. \
         `trellis queues release {}` returns {them} now.",
        job_count(running.orphaned),
        format_duration(running.orphaned_until.ms_since(now).div_ceil(1_000)),
        shell_word(queue)
    )
}

/// Buried messages need attention while the queue is adding failed ones to them. Older ones are
/// only counted, because an operator may be keeping them on purpose.
fn buried_status(activity: &QueueActivity) -> Option<QueueStatus> {
    let queue = &activity.queue;
    if queue.buried == 0 {
        return None;
    }
    let buries_failures = queue.managed.as_ref().is_some_and(|managed| {
        managed.policy.dead_letter_queue.is_none() && !managed.policy.drops_rejected()
    });
    let needs_attention = buries_failures && activity.recent.died > 0;
    let verb = if queue.buried == 1 { "is" } else { "are" };
    let mut detail = format!("{} {verb} buried.", job_count(queue.buried));
    if needs_attention {
        detail += &format!(
            " See `trellis queues dead-letters {}`.",
            shell_word(&queue.name)
        );
    }
    Some(new_status(
        QueueCondition::HoldsDeadLetters,
        needs_attention,
        detail,
    ))
}

fn refused_report_status(tube: &TubeName, observed: &Observations) -> Option<QueueStatus> {
    observed.has_refused_report.then(|| {
        let detail = format!(
            "Workers reported failures within the last hour, which a plain tube cannot record. \
             Look for them in your framework, and run `trellis tubes convert {word}`.",
            word = shell_word(tube)
        );
        new_status(QueueCondition::UnrecordedFailures, true, detail)
    })
}

/// A mistyped pointer, or a producer that cannot set keys, would otherwise disable the per-key
/// settings silently. SQS clients may omit the message group, so their queues are exempt.
fn missing_keys_status(queue: &QueueView) -> Option<QueueStatus> {
    let managed = queue.managed.as_ref()?;
    let is_missing = managed.keyless_streak >= KEYLESS_STREAK
        && managed.policy.per_key != PerKeyPolicy::default()
        && Annotations::read(&managed.annotations).sqs.is_none();
    is_missing.then(|| {
        let detail = format!("None of the last {KEYLESS_STREAK} jobs had a key, so the per-key settings have no effect. Check the setting from_body.key.");
        new_status(QueueCondition::MissingKeys, true, detail)
    })
}

fn unread_key_status(activity: &QueueActivity, now: Timestamp) -> Option<QueueStatus> {
    let detail = "A job of the last hour got no key, because its body exceeds 1 MiB or it was moved here without one.";
    let is_recent = now.seconds_since(activity.key_unread_at?) < UNREAD_KEY_AGE_MAX_S;
    is_recent.then(|| new_status(QueueCondition::MissingKeys, true, detail))
}

fn full_key_status(activity: &QueueActivity) -> Option<QueueStatus> {
    let key = activity.full_key.as_ref()?;
    let mut detail = format!("Key {key:?} has reached per_key.max_messages and refuses new jobs.");
    if activity.full_key_has_buried {
        detail += " Its buried jobs count toward that limit.";
    }
    Some(new_status(QueueCondition::Full, true, detail))
}

fn normal_status(activity: &QueueActivity, now: Timestamp) -> QueueStatus {
    let queue = &activity.queue;
    let (code, detail) = match queue.ready + queue.in_flight {
        0 if queue.delayed > 0 => (
            QueueCondition::Idle,
            "No job is ready, but some are delayed or await a retry.",
        ),
        0 => (QueueCondition::Idle, "No job is ready."),
        _ if queue.in_flight > 0 && now.seconds_since(activity.last_reserved) >= STALL_S => (
            QueueCondition::Active,
            "Workers hold jobs, and have taken no new one recently.",
        ),
        _ => (QueueCondition::Active, "Jobs are being delivered."),
    };
    new_status(code, false, detail)
}

/// Returns why ready messages are not being delivered, if that is so.
fn obstacle_status(
    activity: &QueueActivity,
    workers: &Workers,
    now: Timestamp,
) -> Option<QueueStatus> {
    let limit = activity
        .blocker
        .as_ref()
        .map(|blocker| limit_status(blocker, now));
    let waits_for_workers = limit
        .as_ref()
        .is_none_or(|limit| limit.code != QueueCondition::RateLimited && !limit.needs_attention);
    match stalled_status(activity, &workers.running, now).filter(|_| waits_for_workers) {
        Some(mut stalled) => {
            stalled
                .detail
                .extend(limit.map(|limit| format!(" {}", limit.detail)));
            Some(stalled)
        }
        None => limit.or_else(|| workers.status(activity, now)),
    }
}

/// Detects workers that hold messages but do nothing. A delivery that has a timeout is within it,
/// so its worker is only slow.
fn stalled_status(
    activity: &QueueActivity,
    running: &RunningJobs,
    now: Timestamp,
) -> Option<QueueStatus> {
    let queue = &activity.queue;
    if running.without_timeout < queue.in_flight {
        return None;
    }
    let limit_s = STALL_S.max(activity.timeout.0.into());
    let idle_s = now.seconds_since(activity.last_progress.max(queue.oldest?));
    (queue.in_flight > 0 && queue.ready > activity.ready_dead_letters && idle_s >= limit_s).then(
        || {
            let detail = format!(
                "Jobs are ready, but the workers hold {} and have made no progress for over {}.",
                job_count(queue.in_flight),
                format_duration(limit_s)
            );
            new_status(QueueCondition::Stalled, true, detail)
        },
    )
}

fn dropping_status(activity: &QueueActivity, quotes_error: bool) -> Option<QueueStatus> {
    let managed = activity.queue.managed.as_ref()?;
    (activity.recent.dropped > 0).then(|| {
        let count = job_count(activity.recent.dropped);
        let mut detail = format!(
            "In {}, the queue dropped {count} that failed.",
            recent_period(activity)
        );
        if quotes_error {
            detail += &latest_error(managed);
        }
        new_status(QueueCondition::Dropping, true, detail)
    })
}

/// A dead-letter queue is exempt, because retention is how it is cleaned up.
fn expiry_status(activity: &QueueActivity) -> Option<QueueStatus> {
    let managed = activity.queue.managed.as_ref()?;
    (activity.recent.expired > 0 && managed.dead_letter_sources == 0).then(|| {
        let count = job_count(activity.recent.expired);
        let detail = format!(
            "In {}, the queue discarded {count} because of its retention.",
            recent_period(activity)
        );
        new_status(QueueCondition::Dropping, true, detail)
    })
}

fn failed_jobs_status(activity: &QueueActivity) -> Option<QueueStatus> {
    let (managed, unresolved) = (
        activity.queue.managed.as_ref()?,
        activity.unresolved_last_hour,
    );
    let [hour, recent] = [activity.last_hour, activity.recent].map(|totals| {
        let failed = totals.given_up.min(unresolved);
        (failed, failed + totals.succeeded())
    });
    // Check the last hour, and then the last few minutes. The shorter period also needs a minimum
    // count, because in a quiet queue a single failed job could be 100% of it.
    let share = Some(hour)
        .filter(|(failed, done)| is_noticeable(*failed, *done))
        .or(Some(recent).filter(|(failed, done)| {
            *failed >= FAILING_COUNT_MIN && is_noticeable(*failed, *done)
        }));
    let period = if share == Some(hour) {
        "the last hour".to_owned()
    } else {
        recent_period(activity)
    };
    let summary = match (share, &managed.failing_name) {
        // Without history, the counters do not show which jobs have been resolved or have expired.
        // Subtracting the expired jobs, which may be much older, could hide new failures.
        (Some((failed, done)), _) if managed.policy.history.is_none() => {
            let overlap = if activity.expired_failed_jobs > 0 {
                " (including any that have since expired)"
            } else {
                ""
            };
            format!(
                "Jobs in {period}: {failed} failed{overlap}, {} done.",
                done - failed
            )
        }
        (Some((failed, done)), _) => {
            format!(
                "Jobs in {period}: {failed} failed and unresolved, {} done.",
                done - failed
            )
        }
        (None, Some(name)) if unresolved > 0 => {
            format!("A noticeable share of the jobs named {name} failed.")
        }
        (None, _) => return None,
    };
    Some(new_status(
        QueueCondition::FailedJobs,
        true,
        summary + &latest_error(managed),
    ))
}

fn failing_status(activity: &QueueActivity, now: Timestamp) -> Option<QueueStatus> {
    let (managed, recent) = (activity.queue.managed.as_ref()?, activity.recent);
    let queue = &activity.queue;
    // An empty queue without a retry limit is not failing, because its failed attempts have not
    // cost it any job. Jobs that their framework has given up on are reported by
    // `failed_jobs_status`.
    let has_jobs = queue.ready + queue.delayed + queue.in_flight + queue.buried > 0;
    if activity.counts_failed_jobs
        && managed.policy.max_retries.is_none()
        && !has_jobs
        && recent.died == 0
    {
        return None;
    }
    // A rejection is counted only in `died`.
    let failures = (recent.failed_attempts() - recent.given_up).max(recent.died);
    // Stop reporting the queue as failing once all its failed jobs have been retried, dismissed or
    // superseded, until another attempt fails. All recent failed attempts are ignored, because the
    // counters do not show which of them belong to those jobs.
    let is_resolved = recent.given_up > 0
        && activity.unresolved_last_hour == 0
        && managed
            .last_failure
            .as_ref()
            .is_some_and(|failure| failure.streak == 0);
    let has_recovered = managed
        .last_failure
        .as_ref()
        .is_some_and(|failure| managed.totals.done >= failure.done + RECOVERY_STREAK);
    let summary = match unresolved_failure(&activity.queue, now) {
        Some(failure) if failure.streak >= FAILING_STREAK => {
            format!("The last {} deliveries failed.", failure.streak)
        }
        _ if failures >= FAILING_COUNT_MIN.max(recent.succeeded())
            && !has_recovered
            && !is_resolved =>
        {
            format!(
                "{failures} of {} deliveries failed in {}.",
                failures + recent.succeeded(),
                recent_period(activity)
            )
        }
        _ if activity.postponing_minutes >= POSTPONING_MINUTES => {
            let detail = format!(
                "For {} minutes, workers have released jobs and finished none.",
                activity.postponing_minutes
            );
            return Some(new_status(QueueCondition::Failing, true, detail));
        }
        _ => return None,
    };
    Some(new_status(
        QueueCondition::Failing,
        true,
        summary + &latest_error(managed),
    ))
}

fn recent_period(activity: &QueueActivity) -> String {
    format!("the last {} minutes", activity.recent_minutes)
}

/// Returns a sentence to append, or nothing if no error is known.
fn latest_error(managed: &ManagedView) -> String {
    let error = managed
        .last_failure
        .as_ref()
        .map(|failure| error_line(&failure.error));
    error
        .filter(|error| !error.is_empty())
        .map(|error| {
            format!(
                " Latest error: {}.",
                error.trim_end_matches(['.', '…', ' '])
            )
        })
        .unwrap_or_default()
}

fn job_count(count: u64) -> String {
    match count {
        1 => "1 job".to_owned(),
        _ => format!("{count} jobs"),
    }
}

/// Formats seconds as `45 s`, `5 min`, `23 h 59 min` or `3 d 4 h`.
fn format_duration(seconds: u64) -> String {
    let units = [(86_400, "d"), (3_600, "h"), (60, "min"), (1, "s")];
    let mut rest = seconds;
    let parts = units.into_iter().map(|(length, unit)| {
        let count = rest / length;
        rest %= length;
        (count, unit)
    });
    let parts = parts.skip_while(|(count, _)| *count == 0).take(2);
    let parts = parts.filter(|(count, _)| *count > 0);
    let parts: Vec<_> = parts
        .map(|(count, unit)| format!("{count} {unit}"))
        .collect();
    if parts.is_empty() {
        "0 s".to_owned()
    } else {
        parts.join(" ")
    }
}

fn pause_status(activity: &QueueActivity) -> Option<QueueStatus> {
    let detail = match activity.queue.paused? {
        remaining_s @ ..TIMED_PAUSE_MAX_S => {
            format!(
                "Delivery is paused for another {}.",
                format_duration(remaining_s)
            )
        }
        _ => "Delivery is paused until the queue is resumed.".to_owned(),
    };
    Some(new_status(
        QueueCondition::Paused,
        activity.queue.ready > 0,
        detail,
    ))
}

fn webhook_status(activity: &QueueActivity, webhook_state: &WebhookState) -> Option<QueueStatus> {
    let queue = &activity.queue;
    let annotations =
        Some(&queue.managed.as_ref()?.annotations).filter(|annotations| !annotations.is_empty())?;
    let consumer = Annotations::read(annotations)
        .consumer
        .filter(|stored| stored.kind == DeliveryKind::Url)?;
    if let Some(reason) = consumer.stopped {
        let detail =
            format!("The webhook is stopped because {reason}. Set it again to restart it.");
        return Some(new_status(QueueCondition::ReceiverStopped, true, detail));
    }
    let paused = match webhook_state.outgoing {
        OutgoingMode::On => None,
        OutgoingMode::Paused => Some("All webhooks are paused"),
        OutgoingMode::Restored => Some("All webhooks are paused after a restore"),
    };
    if let Some(paused) = paused {
        let detail = format!("{paused}. Start them with `trellis outgoing resume`.");
        return Some(new_status(QueueCondition::OutgoingPaused, true, detail));
    }
    // The error is reported even for an empty queue, because its messages may all have been
    // dropped.
    let error = webhook_state.error.as_ref()?;
    let detail = format!("The webhook receiver is failing ({error}).");
    Some(new_status(QueueCondition::ReceiverFailing, true, detail))
}

fn limit_status(delivery_blocker: &DeliveryBlocker, now: Timestamp) -> QueueStatus {
    match delivery_blocker {
        DeliveryBlocker::Concurrency(limit) => {
            let detail = format!("The queue is at its concurrency limit of {limit}.");
            new_status(QueueCondition::ConcurrencyLimited, false, detail)
        }
        DeliveryBlocker::Rate(rate) => {
            let detail = format!(
                "The queue is at its rate limit of {} per {} s.",
                rate.deliveries, rate.per.0
            );
            new_status(QueueCondition::RateLimited, false, detail)
        }
        DeliveryBlocker::KeyRate(key, rate) => {
            let (starts, seconds) = (rate.deliveries, rate.per.0);
            let detail = format!("Key {key:?} is at its rate limit of {starts} per {seconds} s.");
            new_status(QueueCondition::RateLimited, false, detail)
        }
        DeliveryBlocker::Key { key, blocked_by } => {
            let is_retrying = blocked_by
                .as_ref()
                .is_some_and(|message| message.phase == Phase::Delayed);
            let blocked_by = blocked_by.as_ref().map_or_else(
                || "an earlier job".to_owned(),
                |message| describe_blocker(message, now),
            );
            new_status(
                QueueCondition::BlockedByKey,
                is_retrying,
                format!("Key {key:?} is blocked behind {blocked_by}."),
            )
        }
    }
}

fn describe_blocker(message: &MessageView, now: Timestamp) -> String {
    let id = message_id(message.job);
    if message.phase == Phase::InFlight {
        return format!("{id}, which is in flight");
    }
    let remaining_s = message
        .until
        .map_or(0, |until| until.ms_since(now).div_ceil(1_000));
    let remaining = format_duration(remaining_s);
    match error_line(&message.error).as_str() {
        "" => format!("{id}, which is retried in {remaining}"),
        error => format!("{id}, which failed ({error}) and is retried in {remaining}"),
    }
}

fn send_error_status(refusal: QueueError, buried: u64) -> QueueStatus {
    match refusal {
        QueueError::Closed => new_status(
            QueueCondition::Closed,
            false,
            "The queue is closed to new jobs.",
        ),
        _ => {
            let mut detail = format!("New jobs are refused: {}.", Problem::from(refusal).detail());
            if refusal == QueueError::QueueFull && buried > 0 {
                detail += " Buried jobs count toward that limit.";
            }
            new_status(QueueCondition::Full, true, detail)
        }
    }
}

#[cfg(test)]
mod tests;
