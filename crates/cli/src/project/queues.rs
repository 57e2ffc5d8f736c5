//! Plans and applies the queues of a project.

use serde_json::{Value, json};
use trellis_api::{
    Code, Operation as _,
    consumer::ConsumerKind,
    queues::{ProposedChange, Queue},
    routes::{PatchQueue, PutConsumer},
    settings::{ChangedSettings, Settings},
};

use super::{
    consumer::CONSUMER,
    file::Project,
    step::{Change, Step},
};
use crate::{
    client::{Client, ClientError, queue_name},
    defaults,
    exit::Failure,
    output::notice,
    preflight::{Impact, all_settings, dead_letter_order, parse_change, preview},
    queues::retry_summary,
    slips::check_new_names,
};

/// Validates the change of each queue, including dead-letter queues that the file only mentions.
/// Returns the steps in the order in which to apply them, and warnings about messages that they
/// discard.
pub(super) fn plan(
    client: &Client,
    project: &Project,
    dry_run: bool,
) -> Result<(Vec<Step>, Vec<String>), Failure> {
    let (mut steps, mut warnings) = (Vec::new(), Vec::new());
    let order = dead_letter_order(client, &project.dead_letter_targets()).map_err(|error| {
        // The error message starts with the name of the queue whose chain is invalid.
        let name = error
            .failure
            .message
            .split(':')
            .next()
            .unwrap_or_default()
            .to_owned();
        locate(project, &name, error)
    })?;
    for name in order {
        let (mut step, impact) = plan_queue(client, project, &name, dry_run)
            .map_err(|error| locate(project, &name, error))?;
        warnings.extend(impact.iter().flat_map(|impact| impact.warnings(&name)));
        // `step` lists only the settings in the file. Also show the resulting retry policy of a new
        // queue, which may include defaults, and of one that cannot use its new dead-letter queue.
        let is_unused = |settings: &Settings| {
            step.settings.contains_key("dead_letter_queue")
                && settings.dead_letter_queue.is_some()
                && settings.max_retries.is_none()
        };
        if let Some(settings) = impact.and_then(|impact| impact.settings)
            && (is_unused(&settings) || (dry_run && step.change == Change::Created))
        {
            step.retry_policy = Some(retry_summary(&settings));
        }
        steps.push(step);
    }
    let created = steps.iter().filter(|step| step.change == Change::Created);
    let new_names: Vec<_> = created.map(|step| step.name.as_str()).collect();
    check_new_names(client, &new_names, |name| project.queues.contains_key(name));
    Ok((steps, warnings))
}

fn plan_queue(
    client: &Client,
    project: &Project,
    name: &str,
    dry_run: bool,
) -> Result<(Step, Option<Impact>), ClientError> {
    let desired = project
        .queues
        .get(name)
        .map(|entry| entry.fields.clone())
        .unwrap_or_default();
    let existing = client.queue(name)?;
    let is_tube = existing.as_ref().is_some_and(|tube| !tube.managed);
    let mut current = existing.map(to_file_form).unwrap_or_default();
    let mut step = Step::diff(name, desired.clone(), &current);
    step.is_tube = is_tube;
    if step.change == Change::None {
        return Ok((step, None));
    }
    let mut change = proposed_change(project, &step)?;
    if step.change == Change::Created {
        change.settings = initial_settings(project, &step, &change);
    }
    let impact = preview(client, name, &change, dry_run)?;
    impact.check_unlimited(name, &change.settings)?;
    // Only the cluster can compare header values, which it never returns.
    if impact.same_headers
        && let Some(headers) = desired
            .get(CONSUMER)
            .and_then(|consumer| consumer.get("headers"))
        && let Some(current_headers) = current.pointer_mut("/consumer/headers")
    {
        current_headers.clone_from(headers);
        step = Step::diff(name, desired, &current);
    }
    step.discards = Some(impact.discards).filter(|count| *count > 0);
    step.hide_header_values();
    Ok((step, Some(impact)))
}

/// Prefixes an error with the queue's position in the file. For a queue that is not declared, that
/// is where it is named as a dead-letter queue.
fn locate(project: &Project, name: &str, error: ClientError) -> Failure {
    if let Some(entry) = project.queues.get(name) {
        return entry.location.locate(&format!("queue {name}"), error);
    }
    let key = "dead_letter_queue";
    match project
        .queues
        .values()
        .find(|entry| entry.fields.get(key).is_some_and(|value| value == name))
    {
        Some(entry) => error
            .failure
            .context(format!("{}: {key} {name}", entry.location.position(key))),
        None => error.failure,
    }
}

/// Converts a queue to the form of [`Project::queues`], for comparison. It is null for a plain
/// tube.
fn to_file_form(queue: Queue) -> Value {
    let mut settings = all_settings(&queue);
    if let Value::Object(fields) = &mut settings {
        let mut consumer = queue.consumer.unwrap_or_default();
        consumer.version = None;
        let mut consumer_json = json!(consumer);
        if consumer.kind == ConsumerKind::Url {
            consumer_json["id_prefix"] = consumer.id_prefix.unwrap_or_default().into();
            consumer_json["headers"] = Value::Object(
                consumer
                    .headers
                    .into_iter()
                    .map(|name| (name, Value::Null))
                    .collect(),
            );
        }
        fields.insert(CONSUMER.to_owned(), consumer_json);
    }
    settings
}

/// Builds the request from the file's values for the keys that the step changes.
fn proposed_change(project: &Project, step: &Step) -> Result<ProposedChange, ClientError> {
    let mut settings = project
        .queues
        .get(&step.name)
        .map(|entry| entry.fields.clone())
        .unwrap_or_default();
    let concurrency = settings
        .get("concurrency")
        .filter(|value| value.is_number())
        .cloned();
    // Converting a queue for SQS changes settings that the request omits, so then all the file's
    // settings are sent.
    let sends_all = step.settings.contains_key("sqs");
    settings.retain(|key, _| {
        step.settings.contains_key(key)
            || (sends_all && key != CONSUMER)
            // If the file chooses `drop`, a change that starts dropping needs no confirmation.
            || key == "exhausted"
    });
    let mut consumer = settings.remove(CONSUMER);
    // The consumer repeats the file's concurrency limit, which adding or removing a webhook could
    // otherwise change.
    if let (Some(consumer), Some(concurrency)) = (&mut consumer, concurrency) {
        consumer["concurrency"] = concurrency;
    }
    parse_change(&settings, consumer.as_ref())
}

/// Returns the settings with which the step creates its queue.
fn initial_settings(project: &Project, step: &Step, change: &ProposedChange) -> ChangedSettings {
    if !project.queues.contains_key(&step.name) {
        defaults::for_dead_letter_queue(project.has_sqs_source(&step.name), step.is_tube)
    } else if change.consumer.is_some() {
        // A consumer replaces a tube's way of delivering, and a webhook needs a backoff.
        change.settings.clone()
    } else {
        defaults::for_tube(&change.settings, step.is_tube)
    }
}

/// Applies the settings, then the consumer. A new queue is created with all its settings at once,
/// so that an interrupted run leaves no queue with other settings than the file's.
pub(super) fn apply(client: &Client, project: &Project, step: &mut Step) -> Result<(), Failure> {
    let change = proposed_change(project, step)?;
    let name = queue_name(&step.name)?;
    let mut is_set = false;
    if step.change == Change::Created {
        let settings = initial_settings(project, step, &change);
        match client.create_queue(&step.name, settings) {
            Ok(_) => is_set = true,
            // Another client has created it since the check.
            Err(error) if error.has_code(Code::Conflict) => {}
            Err(error) => return Err(error.into_write_failure()),
        }
    }
    let ProposedChange { settings, consumer } = change;
    if !is_set && step.settings.keys().any(|key| key != CONSUMER) {
        client
            .change_queue(&step.name, settings)
            .map_err(ClientError::into_write_failure)?;
        is_set = true;
    }
    if let Some(consumer) = consumer {
        let is_webhook = consumer.kind == ConsumerKind::Url;
        let result = client.call(&PutConsumer::request(name.clone(), consumer));
        let response = result.map_err(|error| {
            if is_set {
                error
                    .into_write_failure()
                    .context("the settings were applied, then setting the consumer failed")
            } else {
                error.into_write_failure()
            }
        })?;
        step.secret = response.parse()?.secret;
        // Setting a webhook gives an unlimited queue a default concurrency. Remove that if the file
        // declares `unlimited`.
        let declared = project
            .queues
            .get(&step.name)
            .and_then(|entry| entry.fields.get("concurrency"));
        if is_webhook && declared == Some(&Value::Null) {
            let settings = ChangedSettings {
                concurrency: Some(None),
                ..ChangedSettings::default()
            };
            // This is only a warning, because an error would lose the step's report, which has the
            // only copy of the secret.
            if let Err(error) = client.call(&PatchQueue::request(name, settings)) {
                let (name, reason) = (&step.name, error.failure.message);
                notice(&format!(
                    "warning: {name}: cannot remove the concurrency limit (run again): {reason}"
                ));
            }
        }
    }
    Ok(())
}
