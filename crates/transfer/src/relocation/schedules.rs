//! Moves the schedules of a tenant's queues, because a schedule is stored in its queue's shard.
//!
//! They move last. Until then, the old shard lacks their queues, so it sends nothing, and shows a
//! run that has become due as failed.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::value::RawValue;
use trellis_api::{
    Code, Operation as _,
    routes::{DeleteSchedule, ListSchedules, PutSchedule, RunSchedule, SendMessages, ShowSchedule},
    schedules::{DryRun, LastStatus, Missed, NewSchedule, Schedule, ScheduleName, ScheduleQuery},
    send::NewMessages,
};
use trellis_cli::{
    client::ClientError,
    exit::{Exit, Failure},
    output::notice,
    utc,
};
use trellis_types::TubeName;

use super::{
    remote::{Remote, temporary, tube_name},
    state::{Directory, SavedSchedules},
};

/// A run that is later than this counts as missed, as in the scheduler.
const LATE_MAX_MS: u64 = 60_000;

/// Lists the schedules that send to the queues that `is_moving` accepts.
pub(super) fn list(
    remote: &Remote,
    is_moving: impl Fn(&TubeName) -> bool,
) -> Result<Vec<Schedule>, Failure> {
    let mut schedules = Vec::new();
    let mut next = Some(String::new());
    while let Some(cursor) = next {
        let query = ScheduleQuery {
            cursor,
            limit: None,
        };
        let request = ListSchedules::request((), ()).with_query(query);
        let page = remote.retry(|| {
            let page = remote.api.call(&request)?.parse()?;
            match page.silent_groups.first() {
                Some(group) => Err(temporary(format!("shard {group} does not respond"))),
                None => Ok(page),
            }
        })?;
        for schedule in page.schedules {
            if is_moving(&tube_name(&schedule.queue)?) {
                schedules.push(schedule);
            }
        }
        next = page.next;
    }
    Ok(schedules)
}

/// Fails if a schedule could not be saved again, such as one whose expression is no longer valid.
pub(super) fn check(remote: &Remote, schedules: &[Schedule]) -> Result<(), Failure> {
    for schedule in schedules.iter().filter(|schedule| schedule.cron.is_some()) {
        let request = PutSchedule::request(path(schedule), definition(schedule));
        remote
            .call(&request.with_query(DryRun { dry_run: true }))
            .map_err(|error| named(error, schedule))?;
    }
    Ok(())
}

/// Fails if the schedule of a closed queue has or may get a run that waits for the queue to open.
/// Neither a new schedule nor the closed queue could take that run.
pub(super) fn check_closed(schedule: &Schedule) -> Result<(), Failure> {
    let has_run = !schedule.next.is_empty() || schedule.last_status == Some(LastStatus::Failed);
    if schedule.paused || schedule.missed == Missed::Skip || !has_run {
        return Ok(());
    }
    let reason = format!(
        "the schedule {} could lose a run, because {} is closed: open the queue, or pause the schedule",
        schedule.name, schedule.queue
    );
    Err(Failure::new(Exit::Failed, reason))
}

/// Deletes the schedules, and creates them in their queues' new shards. A name can exist in only
/// one shard, so the directory has the only copy in between.
pub(super) fn relocate(
    remote: &Remote,
    directory: &mut Directory,
    is_moving: impl Fn(&TubeName) -> bool,
) -> Result<(), Failure> {
    let mut saved = match directory.state.schedules.clone() {
        Some(saved) => saved,
        None => SavedSchedules {
            read_at_ms: utc::now_ms(),
            remaining: list(remote, is_moving)?,
            are_deleted: false,
        },
    };
    if saved.remaining.is_empty() {
        return Ok(());
    }
    notice("moving the schedules");
    if !saved.are_deleted {
        record(directory, &saved)?;
        for schedule in &saved.remaining {
            match remote.call(&DeleteSchedule::request(path(schedule), ())) {
                Err(error) if !error.has_code(Code::ScheduleNotFound) => {
                    return Err(named(error, schedule));
                }
                _ => {}
            }
        }
        saved.are_deleted = true;
        record(directory, &saved)?;
    }
    // One schedule that the new shard refuses must not keep the others from running.
    let mut result = Ok(());
    for schedule in std::mem::take(&mut saved.remaining) {
        if let Err(error) = recreate(remote, &schedule, saved.read_at_ms) {
            result = Err(named(error, &schedule));
            saved.remaining.push(schedule);
        }
    }
    record(directory, &saved)?;
    result
}

fn record(directory: &mut Directory, saved: &SavedSchedules) -> Result<(), Failure> {
    directory.state.schedules = Some(saved.clone());
    directory.save()
}

/// Creates a schedule unless an earlier attempt has, and sends one message for the runs that became
/// due during the move.
fn recreate(remote: &Remote, old: &Schedule, read_at_ms: u64) -> Result<(), ClientError> {
    let key = format!(
        "move-{read_at_ms}-{:08x}",
        crc32c::crc32c(old.name.as_bytes())
    );
    let response = match remote.call(&ShowSchedule::request(path(old), ())) {
        Err(error) if error.has_code(Code::ScheduleNotFound) => {
            remote.call_with_key(&PutSchedule::request(path(old), definition(old)), &key)
        }
        response => response,
    };
    let new = match response {
        // Its only time has passed, so it cannot be created.
        Err(error) if old.at.is_some() && error.has_code(Code::BadSchedule) => None,
        response => Some(response?.parse()?),
    };
    let is_late = utc::now_ms().saturating_sub(read_at_ms) > LATE_MAX_MS;
    if !is_run_due(old, new.as_ref()) || (is_late && old.missed == Missed::Skip) {
        return Ok(());
    }
    let sent = if new.is_some() {
        let request = RunSchedule::request(path(old), ());
        remote.call_with_key(&request, &key).map(drop)
    } else {
        let message = NewMessages {
            body: Some(exact_body(old)),
            priority: Some(old.priority),
            ..NewMessages::default()
        };
        let request = SendMessages::request(tube_name(&old.queue)?, message);
        remote.call_with_key(&request, &key).map(drop)
    };
    match sent {
        Err(error) if error.has_code(Code::QueueClosed) => {
            notice(&format!(
                "warning: the schedule {} has missed a run, because {} is closed",
                old.name, old.queue
            ));
            Ok(())
        }
        result => result,
    }
}

/// Whether `old` has a run that neither shard's scheduler sends. For example, its next run was at
/// 09:00, and the first run of `new` is at 10:00.
fn is_run_due(old: &Schedule, new: Option<&Schedule>) -> bool {
    if old.paused || new.is_some_and(|new| new.last_at.is_some()) {
        return false;
    }
    let has_passed = |time: &String| match new {
        // All these times are in UTC and have one format, so they compare as text.
        Some(new) => new.next.first().is_some_and(|first| time < first),
        None => true,
    };
    old.last_status == Some(LastStatus::Failed) || old.next.first().is_some_and(has_passed)
}

fn path(schedule: &Schedule) -> ScheduleName {
    ScheduleName(schedule.name.clone())
}

fn named(error: ClientError, schedule: &Schedule) -> Failure {
    error.failure.context(format!("schedule {}", schedule.name))
}

fn definition(schedule: &Schedule) -> NewSchedule {
    NewSchedule {
        cron: schedule.cron.clone(),
        zone: schedule.zone.clone(),
        at: schedule.at.clone(),
        queue: Some(schedule.queue.clone()),
        url: None,
        body: Some(exact_body(schedule)),
        priority: Some(schedule.priority),
        missed: schedule.missed,
        paused: Some(schedule.paused),
    }
}

/// A response alters a body that common parsers would reject, and then adds its bytes.
fn exact_body(schedule: &Schedule) -> Box<RawValue> {
    let decode = |encoded: &String| {
        let text = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        RawValue::from_string(text).ok()
    };
    let exact = schedule.body_base64.as_ref().and_then(decode);
    exact.unwrap_or_else(|| schedule.body.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(fields: &str) -> Schedule {
        let text = format!(
            r#"{{"name":"s","queue":"q","body":1,"priority":1,"missed":"once","paused":false,{fields}}}"#
        );
        serde_json::from_str(&text).expect("a schedule")
    }

    #[test]
    fn a_run_is_sent_only_if_no_scheduler_sends_it() {
        let nine = r#""next":["2027-01-01T09:00:00Z"]"#;
        let ten = r#""next":["2027-01-01T10:00:00Z"]"#;
        let overdue = r#""next":["2027-01-01T10:00:00Z"],"last_status":"failed""#;
        let has_run = r#""next":["2027-01-01T10:00:00Z"],"last_at":"2027-01-01T09:00:00Z""#;
        let finished = r#""next":[],"last_status":"sent""#;
        for (old, new, is_due) in [
            (nine, Some(nine), false),
            (nine, Some(ten), true),
            (nine, Some(has_run), false),
            (nine, None, true),
            (overdue, Some(ten), true),
            (overdue, Some(has_run), false),
            (finished, None, false),
        ] {
            let found = is_run_due(&schedule(old), new.map(schedule).as_ref());
            assert_eq!(found, is_due, "{old} and {new:?}");
        }
    }
}
