//! Plans and applies the schedules of a project.

use std::collections::BTreeMap;

use serde_json::{
    Map, Value, json, to_value,
    value::{RawValue, to_raw_value},
};
use trellis_api::{
    Code, Operation as _, Precondition, Problem, Request,
    consumer::{ConsumerKind, NewConsumer},
    queues::ProposedChange,
    routes::PutSchedule,
    schedules::{DryRun, NewSchedule, Schedule, ScheduleName},
};
use trellis_types::SCHEDULE_QUEUE_PREFIX;

use super::{
    source::Entry,
    step::{Change, Step},
};
use crate::{
    client::{Client, ClientError, invalid_response},
    exit::Failure,
    outgoing::{exact_body, find_schedule, kept_zone},
    output::notice,
    preflight::{parse_body, preview},
};

/// Converts a schedule for comparison with the file. A body that no `Value` can hold, such as
/// `1e999`, is represented by its text. No TOML value is that body either.
fn to_file_form(mut schedule: Schedule) -> serde_json::Result<Value> {
    let body = exact_body(&schedule)?;
    schedule.body = RawValue::NULL.to_owned();
    let mut fields = to_value(schedule)?;
    fields["body"] = to_value(&body).unwrap_or_else(|_| body.get().into());
    Ok(fields)
}

/// Encodes the file's fields as JSON, with the current values of those that it omits, because a PUT
/// would reset them.
fn merge(fields: &Map<String, Value>, current: Option<&Schedule>) -> serde_json::Result<String> {
    // Raw values preserve numbers of any length in the current body.
    let mut merged = BTreeMap::new();
    if let Some(current) = current {
        merged.extend([
            ("body", exact_body(current)?),
            ("priority", to_raw_value(&current.priority)?),
            ("missed", to_raw_value(&current.missed)?),
        ]);
        if let Some(zone) = kept_zone(current, fields.get("cron").and_then(Value::as_str)) {
            merged.insert("zone", to_raw_value(&zone)?);
        }
    }
    for (name, value) in fields {
        merged.insert(name, to_raw_value(value)?);
    }
    serde_json::to_string(&merged)
}

/// Returns the change of a schedule and the request that applies it.
pub(super) fn plan(
    client: &Client,
    name: &str,
    Entry { fields, location }: &Entry,
    queues: &[Step],
    dry_run: bool,
) -> Result<(Step, Request<PutSchedule>), ClientError> {
    let path = ScheduleName(name.to_owned());
    let current = find_schedule(client, &path)?;
    let merged = merge(fields, current.as_ref()).map_err(invalid_response)?;
    let mut request = PutSchedule::request(path, parse_body(&merged)?);
    let mut desired = fields.clone();
    let webhook_queue = format!("{SCHEDULE_QUEUE_PREFIX}{name}");
    let moves_webhook = request.body.url.as_deref().is_some_and(|url| {
        let mut steps = queues.iter();
        steps.any(|step| step.name == webhook_queue && step.sets_webhook(url))
    });
    // The cluster normalizes the values, so that different notations of a time compare as equal.
    match client.call(&request.clone().with_query(DryRun { dry_run: true })) {
        Ok(response) => {
            let schedule = response.parse()?;
            for warning in &schedule.warnings {
                notice(&format!(
                    "warning: {}: schedule {name}: {warning}",
                    location.position("cron")
                ));
            }
            let normalized = to_file_form(schedule).map_err(invalid_response)?;
            for key in ["cron", "zone", "at", "queue", "priority"] {
                if current.is_some() || desired.contains_key(key) {
                    desired.insert(key.to_owned(), normalized[key].clone());
                }
            }
            if current.is_none() {
                desired.retain(|_, value| !value.is_null());
            }
        }
        // The file may create the queue. `check_target` verifies that below.
        Err(error) if error.has_code(Code::QueueNotFound) => {}
        // The file first moves the webhook to this URL, and that step has checked the headers.
        Err(error)
            if moves_webhook
                && error.has_code(Code::Contradiction)
                && error.field() == Some("url") => {}
        // A one-time schedule may stay in the file after its time has passed.
        Err(error) if error.has_code(Code::BadSchedule) && error.field() == Some("at") => {
            let mut step = Step::diff(name, Map::new(), &json!({}));
            let reason = "its time is in the past";
            step.skipped = Some(reason);
            // There is no warning if the cluster has a one-time schedule of this name that has
            // already run.
            if current.is_none_or(|existing| {
                existing.at.is_none() || existing.paused || !existing.next.is_empty()
            }) {
                notice(&format!(
                    "warning: {}: schedule {name} is not applied: {reason} (at)",
                    location.position("at")
                ));
            }
            return Ok((step, request));
        }
        Err(error) => return Err(error),
    }
    // The request repeats the settings that the file omits, so it would undo a later change of
    // them. A step that changes the schedule's own queue may change the version itself.
    if let Some(version) = current.as_ref().and_then(|schedule| schedule.version)
        && queues
            .iter()
            .all(|step| step.name != webhook_queue || step.change == Change::None)
    {
        request.precondition = Precondition::Version(version);
    }
    let url = if current.is_some() && request.body.url.is_some() {
        client
            .queue(&webhook_queue)?
            .and_then(|queue| queue.consumer)
            .map(|existing| existing.url)
    } else {
        None
    };
    let current = match current {
        Some(schedule) => {
            let mut fields = to_file_form(schedule).map_err(invalid_response)?;
            fields["url"] = url.into();
            fields
        }
        None => Value::Null,
    };
    let step = Step::diff(name, desired, &current);
    if step.change != Change::None {
        check_target(client, &webhook_queue, &request.body, queues, dry_run)?;
    }
    Ok((step, request))
}

/// Checks that the schedule's URL is allowed, or that its queue exists once `queues` are applied.
fn check_target(
    client: &Client,
    webhook_queue: &str,
    schedule: &NewSchedule,
    queues: &[Step],
    dry_run: bool,
) -> Result<(), ClientError> {
    if schedule.url.is_some() {
        let change = ProposedChange {
            consumer: Some(NewConsumer {
                kind: ConsumerKind::Url,
                url: schedule.url.clone(),
                // The schedule's dry run has checked the headers, and knows if they are discarded.
                headers: Some(BTreeMap::new()),
                ..NewConsumer::default()
            }),
            ..ProposedChange::default()
        };
        match preview(client, webhook_queue, &change, dry_run) {
            // Saving the schedule deletes finished ones if it needs their room.
            Err(error) if error.has_code(Code::MemoryFull) => {}
            result => drop(result?),
        }
    }
    if let Some(queue) = &schedule.queue
        && queues.iter().all(|step| step.name != *queue)
        && client.settings(queue)?.is_none()
    {
        if client.queue(queue)?.is_some() {
            return Err(Problem::plain_tube(queue).with_field("queue").into());
        }
        let reason = format!("queue {queue} does not exist, and the file does not define it");
        return Err(Problem::new(Code::QueueNotFound, reason)
            .with_field("queue")
            .into());
    }
    Ok(())
}

/// Creates or replaces a schedule that differs from the file.
pub(super) fn apply(
    client: &Client,
    step: &mut Step,
    request: &Request<PutSchedule>,
) -> Result<(), Failure> {
    if step.change != Change::None {
        // With a key, the request also succeeds if another run has just made the same change.
        let key = match request.precondition {
            Precondition::Version(version) => Some(format!("apply-{version}")),
            Precondition::None | Precondition::Exists => None,
        };
        let response = client
            .call_with_key(request, key.as_deref())
            .map_err(ClientError::into_write_failure)?;
        step.secret = response.parse()?.secret;
    }
    Ok(())
}
