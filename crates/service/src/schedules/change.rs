//! Saving, deleting, pausing and running schedules.

use std::future::ready;

use trellis_api::{
    Code, Precondition, Problem, Request,
    fields::{message_id, parse_queue},
    routes,
    schedules::{Missed, NewSchedule, Run, Schedule, ScheduleName, schedule_queue_name},
};
use trellis_push::{MessageTemplate, Push, Room, Schedule as StoredSchedule, Timing, TimingError};
use trellis_queue::managed::{DocumentKind, DropQueue};
use trellis_types::{TubeName, limits};

use super::{
    own_queue,
    read::find,
    render,
    version::{is_as_requested, version_of},
};
use crate::{
    context::{Context, Reply},
    error::{command_problem, document_problem},
    idempotency::lenient_request_id,
    local::LocalQueues,
    queues::consumer::{check_exists, check_url},
    queues::settings::ATTEMPTS_MAX,
};

/// The limit on the body of a schedule's message, which is stored in the schedule's document in
/// base64.
const BODY_BYTES_MAX: usize = 36 * 1024;

pub(crate) async fn put(
    cx: &Context<'_>,
    request: Request<routes::PutSchedule>,
) -> Result<Reply<Schedule>, Problem> {
    if request.precondition != Precondition::None && request.idempotency_key.is_some() {
        match try_put(cx, request.clone()).await {
            // A concurrent attempt of the same request may have caused the conflict.
            Err(problem) if problem.code() == Code::Conflict => {}
            result => return result,
        }
    }
    try_put(cx, request).await
}

async fn try_put(
    cx: &Context<'_>,
    request: Request<routes::PutSchedule>,
) -> Result<Reply<Schedule>, Problem> {
    let Request {
        path: ScheduleName(name),
        precondition,
        query,
        body,
        idempotency_key,
    } = request;
    let push = cx.local.push()?;
    let now = push.unix_time();
    let (queue, mut schedule) = parse(&name, &body, push, now)?;
    let previous = match find(cx.local, &name).await {
        Ok((previous, version)) => Some((previous, version)),
        Err(problem) if problem.code() == Code::ScheduleNotFound => None,
        Err(problem) => return Err(problem),
    };
    let version = previous.as_ref().map_or(0, |(_, version)| *version);
    let previous = previous.map(|(previous, _)| previous);
    if let Some(previous) = &previous {
        schedule
            .inherit_from(previous.clone(), now, push.zone_rules())
            .map_err(timing_problem)?;
        schedule.paused = body.paused.unwrap_or(previous.paused);
        keep_exact_body(&mut schedule.message, &previous.message);
    }
    // A one-time schedule may have run before its request is retried, so a time in the past is
    // accepted for a retry.
    let is_retry = idempotency_key.is_some()
        && previous
            .as_ref()
            .is_some_and(|existing| existing.timing == schedule.timing);
    if schedule.next.is_none() && !is_retry {
        return Err(Problem::new(Code::BadSchedule, "the time is in the past").with_field("at"));
    }
    let current = previous
        .as_ref()
        .map_or(0, |previous| version_of(cx.local, &name, previous));
    if let Err(conflict) = precondition.check(current) {
        // A retry fails the precondition if the first attempt has succeeded. Its secret does not
        // prove that, because it is stored before the schedule.
        let secret = own_queue::secret_of_earlier_attempt(cx, &queue).await?;
        let is_keyed_change = idempotency_key.is_some() && precondition != Precondition::Version(0);
        if let Some(saved) = &previous
            && (is_keyed_change || secret.is_some())
            && is_as_requested(cx.local, &name, saved, &schedule, body.url.as_deref())
        {
            return Ok(render::reply(Schedule {
                secret,
                ..respond(cx.local, push, &name, &body, saved, now)
            }));
        }
        return Err(conflict);
    }
    if let Some(url) = &body.url {
        own_queue::check(cx.local, &queue, url, previous.as_ref()).await?;
    }
    let bytes = schedule.to_bytes().len();
    let check_room = || ready(check_room(cx.local, &name, version, bytes));
    if query.dry_run {
        if let Err(problem) = check_room().await
            && !push.has_finished_schedules().await
        {
            return Err(problem);
        }
        return Ok(render::reply(Schedule {
            version: None,
            error: None,
            ..respond(cx.local, push, &name, &body, &schedule, now)
        }));
    }
    match &body.url {
        Some(url) => {
            let check = || check_url(cx.local, &queue, url);
            cx.local.with_room(Room::Queue, check).await?;
        }
        None => check_exists(cx.local, &queue)
            .await
            .map_err(|problem| problem.with_field("queue"))?,
    }
    // This comes before the queue is created, so that a refusal leaves none.
    cx.local.with_room(Room::Document, check_room).await?;
    push.init_outgoing().await.map_err(document_problem)?;
    let mut secret = match &body.url {
        Some(url) => {
            let prepare = || own_queue::put(cx, &name, &queue, url, precondition);
            let prepared = cx.local.with_room(Room::Queue, prepare).await?;
            // Until the schedule sends to this queue, a concurrent request may write its own URL
            // there. The request that saves the schedule therefore sets the URL again.
            let may_be_overwritten = previous.as_ref().is_none_or(|existing| {
                existing.queue != schedule.queue || existing.pending_url.is_some()
            });
            if prepared.has_other_url || may_be_overwritten {
                schedule.pending_url = Some(url.clone());
            }
            prepared.secret
        }
        None => {
            if previous
                .as_ref()
                .is_some_and(|existing| existing.queue != schedule.queue)
            {
                own_queue::mark(cx.local, &schedule_queue_name(&name)?, previous.as_ref()).await?;
            }
            None
        }
    };
    save(cx.local, &name, precondition, &body, &mut schedule, version).await?;
    if schedule.pending_url.is_some() {
        push.finish_url_change(&name)
            .await
            .map_err(command_problem)?;
    }
    // A concurrent creation that was then refused may have replaced the secret.
    if previous.is_none() && secret.is_some() {
        secret = own_queue::current_secret(cx.local, &queue)?;
    }
    Ok(render::reply(Schedule {
        secret,
        ..respond(cx.local, push, &name, &body, &schedule, now)
    }))
}

/// Replaces the document that had `version` when `schedule` was derived from it. A conflict may
/// only mean that the schedule has just run, so the precondition decides whether to try again.
async fn save(
    local: &LocalQueues,
    name: &str,
    precondition: Precondition,
    new: &NewSchedule,
    schedule: &mut StoredSchedule,
    mut version: u64,
) -> Result<(), Problem> {
    let mut attempts = 0;
    loop {
        let value = Some(schedule.to_bytes());
        let result = local
            .replace_document(DocumentKind::Schedule, name, version, value)
            .await;
        if version == 0 || !should_retry(&result, &mut attempts) {
            return result;
        }
        let current;
        (current, version) = find_matching(local, name, precondition).await?;
        if current.timing == schedule.timing {
            schedule.copy_next(&current);
        }
        schedule.paused = new.paused.unwrap_or(current.paused);
        schedule.last = current.last;
        // A concurrent request may have changed the URL.
        schedule.pending_url.clone_from(&new.url);
    }
}

/// As [`find`], but fails unless the schedule meets the precondition.
async fn find_matching(
    local: &LocalQueues,
    name: &str,
    precondition: Precondition,
) -> Result<(StoredSchedule, u64), Problem> {
    let (schedule, version) = find(local, name).await?;
    precondition.check(version_of(local, name, &schedule))?;
    Ok((schedule, version))
}

/// Counts an attempt to change a schedule's document. Returns whether to make another, because the
/// scheduler or another request has changed the document first.
fn should_retry<T>(result: &Result<T, Problem>, attempts: &mut usize) -> bool {
    *attempts += 1;
    *attempts < ATTEMPTS_MAX && matches!(result, Err(problem) if problem.code() == Code::Conflict)
}

/// Checks that there is room for a schedule of this size, unless it exists and so has a `version`.
fn check_room(local: &LocalQueues, name: &str, version: u64, bytes: usize) -> Result<(), Problem> {
    match local.read_local(|replica| replica.machine.new_document_error(name, bytes))? {
        Some(refusal) if version == 0 => Err(document_problem(refusal)),
        _ => Ok(()),
    }
}

/// Keeps the stored body if a client has sent back the altered form of it that a response showed.
fn keep_exact_body(new: &mut MessageTemplate, previous: &MessageTemplate) {
    let stored = previous.body();
    let shown = render::shown_body(&stored);
    if shown.is_altered && new.body() == shown.json.get() {
        *new = MessageTemplate::new(&stored, new.priority);
    }
}

/// Renders a schedule, with a warning if `CRON_TZ=` has overridden the requested zone.
fn respond(
    local: &LocalQueues,
    push: &Push,
    name: &str,
    new: &NewSchedule,
    schedule: &StoredSchedule,
    now: i64,
) -> Schedule {
    let mut response = render::schedule(local, push, name, schedule, now);
    if let (Some(cron), Some(requested), Some(used)) = (&new.cron, &new.zone, &response.zone)
        && cron.contains("TZ=")
        && !requested.trim().eq_ignore_ascii_case(used)
    {
        let warning =
            format!("the time zone {used} in the cron expression overrides {requested:?}");
        response.warnings.push(warning);
    }
    response
}

fn timing_problem(error: TimingError) -> Problem {
    let problem = Problem::new(Code::BadSchedule, error.to_string());
    match error {
        TimingError::Cron(..) | TimingError::TooLong(_) | TimingError::NeverMatches(_) => {
            problem.with_field("cron")
        }
        TimingError::Zone(_) => problem.with_field("zone"),
        // This error has no field, because released clients take this code with the field `at`
        // to mean that the time has passed.
        TimingError::At(_) => problem,
    }
}

/// Validates a schedule, and returns it with its queue.
fn parse(
    name: &str,
    new: &NewSchedule,
    push: &Push,
    now: i64,
) -> Result<(TubeName, StoredSchedule), Problem> {
    let timing = match (&new.cron, &new.at) {
        (Some(cron), None) => {
            let zone = new.zone.as_deref().unwrap_or(push.default_zone());
            Timing::cron(cron, zone, push.zone_rules())
        }
        (None, Some(at)) => match (Timing::at(at), &new.zone) {
            (timing, None) => timing,
            (Err(_), Some(zone)) => Timing::at_local(at, zone, push.zone_rules()),
            (Ok(_), Some(_)) => {
                let detail = "`at` already has a UTC offset; remove either the offset or `zone`";
                return Err(Problem::contradiction("zone", detail));
            }
        },
        _ => {
            return Err(Problem::contradiction(
                "cron",
                "specify exactly one of `cron` and `at`",
            ));
        }
    };
    let timing = timing.map_err(timing_problem)?;
    let queue = match (&new.queue, &new.url) {
        (Some(queue), None) => parse_queue("queue", queue)?,
        (None, Some(_)) => schedule_queue_name(name)?,
        _ => {
            let detail = "specify exactly one of `queue` and `url`";
            return Err(Problem::contradiction("queue", detail));
        }
    };
    let body = new.body.as_ref().map_or("null", |body| body.get());
    if body.len() > BODY_BYTES_MAX {
        let detail = format!("the body of a schedule must not exceed {BODY_BYTES_MAX} bytes");
        return Err(Problem::new(Code::TooLarge, detail).with_field("body"));
    }
    let priority = new.priority.unwrap_or(limits::MESSAGE_PRIORITY_DEFAULT);
    let message = MessageTemplate::new(body.as_bytes(), priority);
    let missed = match new.missed {
        Missed::Once => trellis_push::MissedRunPolicy::Once,
        Missed::Skip => trellis_push::MissedRunPolicy::Skip,
    };

    let mut schedule = StoredSchedule::new(timing, &queue, message, missed, now, push.zone_rules())
        .map_err(timing_problem)?;

    schedule.paused = new.paused.unwrap_or_default();
    Ok((queue, schedule))
}

pub(crate) async fn delete(
    cx: &Context<'_>,
    request: Request<routes::DeleteSchedule>,
) -> Result<(), Problem> {
    let Request {
        path: ScheduleName(name),
        precondition,
        ..
    } = request;
    let own_name = schedule_queue_name(&name)?;
    let mut attempts = 0;
    let schedule = loop {
        let (schedule, version) = find_matching(cx.local, &name, precondition).await?;
        own_queue::mark(cx.local, &own_name, Some(&schedule)).await?;
        let result = cx
            .local
            .replace_document(DocumentKind::Schedule, &name, version, None)
            .await;
        if !should_retry(&result, &mut attempts) {
            result?;
            break schedule;
        }
    };
    if schedule.queue == own_name.as_str() {
        let command = DropQueue {
            tube: own_name,
            version: None,
            purge: None,
            spares_failed_jobs: true,
        };
        // The schedule is deleted either way. A queue that still has messages to deliver is removed
        // later.
        let _ = cx.local.execute(command).await;
    }
    Ok(())
}

pub(crate) async fn pause(
    cx: &Context<'_>,
    request: Request<routes::PauseSchedule>,
) -> Result<Reply<Schedule>, Problem> {
    set_paused(cx.local, &request.path.0, request.precondition, true).await
}

pub(crate) async fn resume(
    cx: &Context<'_>,
    request: Request<routes::ResumeSchedule>,
) -> Result<Reply<Schedule>, Problem> {
    set_paused(cx.local, &request.path.0, request.precondition, false).await
}

async fn set_paused(
    local: &LocalQueues,
    name: &str,
    precondition: Precondition,
    paused: bool,
) -> Result<Reply<Schedule>, Problem> {
    let push = local.push()?;
    let now = push.unix_time();
    let mut attempts = 0;
    let schedule = loop {
        let (mut schedule, version) = find_matching(local, name, precondition).await?;
        if schedule.paused == paused {
            break schedule;
        }
        schedule.paused = paused;
        if !paused {
            schedule
                .skip_until(now, push.zone_rules())
                .map_err(timing_problem)?;
        }
        let value = Some(schedule.to_bytes());
        let result = local
            .replace_document(DocumentKind::Schedule, name, version, value)
            .await;
        if !should_retry(&result, &mut attempts) {
            result?;
            break schedule;
        }
    };
    Ok(render::reply(render::schedule(
        local, push, name, &schedule, now,
    )))
}

pub(crate) async fn run(
    cx: &Context<'_>,
    request: Request<routes::RunSchedule>,
) -> Result<Run, Problem> {
    let Request {
        path: ScheduleName(name),
        precondition,
        ..
    } = request;
    let id = lenient_request_id(cx, "run", &name);
    let push = cx.local.push()?;
    let mut attempts = 0;
    let sent = loop {
        let (mut schedule, mut version) = find_matching(cx.local, &name, precondition).await?;
        if schedule.pending_url.is_some() {
            push.finish_url_change(&name)
                .await
                .map_err(command_problem)?;
            (schedule, version) = find_matching(cx.local, &name, precondition).await?;
        }
        // After a conflict, nothing was sent.
        let result = push
            .run_schedule(&name, version, schedule, id)
            .await
            .map_err(command_problem);
        if !should_retry(&result, &mut attempts) {
            break result?;
        }
    };
    let job = sent.and_then(|sent| sent.job().ok());
    Ok(Run {
        id: job.map(message_id),
    })
}
