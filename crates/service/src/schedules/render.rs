//! Converts stored schedules to API schedules.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::value::to_raw_value;
use trellis_api::embedding::{Embedded, embed};
use trellis_api::schedules::{LastStatus, Missed, Schedule, schedule_queue_name};
use trellis_push::{Annotations, LastRun, Push, Schedule as StoredSchedule, Timing};
use trellis_queue::managed::Message;
use trellis_types::{Priority, TubeName};

use super::version::version_of;
use crate::{
    calendar::format_seconds, context::Reply, local::LocalQueues, queues::status::receiver_error,
};

/// The number of upcoming run times in a response.
const NEXT_SHOWN: usize = 5;

pub(super) fn schedule(
    local: &LocalQueues,
    push: &Push,
    name: &str,
    schedule: &StoredSchedule,
    now: i64,
) -> Schedule {
    let (cron, zone, at) = match &schedule.timing {
        Timing::Cron { cron, zone } => (Some(cron.clone()), Some(zone.clone()), None),
        Timing::At { at } => (None, None, Some(format_seconds(*at))),
    };
    let next = if schedule.paused {
        Vec::new()
    } else {
        schedule.next_times(now, NEXT_SHOWN, push.zone_rules())
    };
    let last = schedule.last.as_ref();
    let failure = diagnose(local, push, name, schedule, now);
    let failed = failure
        .as_ref()
        .filter(|diagnosis| diagnosis.has_failed)
        .map(|_| LastStatus::Failed);
    let body = schedule.message.body();
    let shown = shown_body(&body);
    Schedule {
        name: name.to_owned(),
        version: Some(version_of(local, name, schedule)),
        cron,
        zone,
        at,
        queue: schedule.queue.clone(),
        body: shown.json,
        body_base64: shown.is_altered.then(|| STANDARD.encode(&body)),
        priority: schedule.message.priority,
        missed: match schedule.missed {
            trellis_push::MissedRunPolicy::Once => Missed::Once,
            trellis_push::MissedRunPolicy::Skip => Missed::Skip,
        },
        paused: schedule.paused,
        next_local: next
            .iter()
            .filter_map(|time| schedule.timing.local_time(*time, push.zone_rules()))
            .collect(),
        warnings: schedule.timing.warnings(),
        next: next.into_iter().map(format_seconds).collect(),
        last_at: last.map(|last| format_seconds(last.at)),
        error: failure.map(|diagnosis| diagnosis.error),
        last_status: failed.or(last.map(|LastRun { sent, .. }| {
            if *sent {
                LastStatus::Sent
            } else {
                LastStatus::Skipped
            }
        })),
        last_missed: last.map(|last| last.missed).filter(|missed| *missed > 0),
        secret: None,
    }
}

/// Adds the ETag.
pub(super) fn reply(schedule: Schedule) -> Reply<Schedule> {
    let version = schedule.version;
    Reply::from(schedule).with_version(version)
}

/// Returns the field `body` of a response, which is required even if the body cannot be embedded.
pub(super) fn shown_body(body: &[u8]) -> Embedded {
    embed(body).unwrap_or_else(|| Embedded {
        json: to_raw_value("(nested too deeply; see body_base64)").unwrap_or_default(),
        is_altered: true,
    })
}

struct Failure {
    error: String,
    /// True if a run has already failed, and false if only the next one is expected to fail.
    has_failed: bool,
}

/// Explains why a schedule does not work, or returns `None` if no problem is known. The reason is
/// not stored, but derived from its timing and the state of its queue.
fn diagnose(
    local: &LocalQueues,
    push: &Push,
    name: &str,
    schedule: &StoredSchedule,
    now: i64,
) -> Option<Failure> {
    let is_due = schedule.next.is_some_and(|next| next <= now) && !schedule.paused;
    // Another release, or a node with other time zones, may have accepted it.
    if let Err(error) = schedule.timing.next_after(now, push.zone_rules()) {
        return Some(Failure {
            error: format!("cannot compute the next run: {error}"),
            has_failed: is_due,
        });
    }
    let queue = TubeName::parse(schedule.queue.as_bytes()).ok()?;
    let message = Message::new(
        schedule.message.body(),
        Priority(schedule.message.priority),
        0,
    );
    let state = local.read_local(|replica| {
        let machine = replica.machine;
        (
            machine.send_error(&queue, &message),
            schedule.failed_since_last_run(machine),
            machine.annotations(&queue).cloned(),
            machine
                .queue(&queue, replica.now)
                .and_then(|view| receiver_error(&view, replica.now)),
        )
    });
    let (refusal, failed, annotations, error) = state.ok()?;
    if let Some(refusal) = refusal.filter(|_| schedule.next.is_some()) {
        return Some(Failure {
            error: format!(
                "cannot send to the queue {queue}: {}",
                local.send_problem(&queue, &message, refusal).detail()
            ),
            has_failed: is_due,
        });
    }
    // Only the totals of the schedule's own queue reflect its messages. Another queue may have
    // other producers.
    schedule_queue_name(name).ok().filter(|own| *own == queue)?;
    let annotations = Annotations::read(&annotations?);
    let Some(consumer) = annotations.consumer else {
        return annotations.of_schedule.then(|| Failure {
            error: format!(
                "no run is delivered, because {queue} has no webhook: set the URL again"
            ),
            has_failed: false,
        });
    };
    let failed = failed?;
    let cause = (consumer.stopped.or(error)).or_else(|| push.last_error(&queue));
    let cause = cause.or_else(|| failed.then(|| format!("see the queue {queue}")))?;
    Some(Failure {
        error: format!("the webhook was not delivered: {cause}"),
        has_failed: true,
    })
}
