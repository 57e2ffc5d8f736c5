//! `trellis queues create` and `set`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trellis_api::{
    Code, Operation as _,
    conversion::{FAILED_HISTORY_FALLBACK_S, HISTORY_DEFAULT_S},
    queues::{ProposedChange, Queue},
    routes::DeleteQueue,
    settings::{ChangedSettings, Settings},
};
use trellis_types::{QueuePattern, shell_word};

use super::{
    from_body::format_samples,
    patterns::{all_queues, change_each, no_match},
    settings::{SettingsArgs, retry_summary},
};
use crate::{
    args::CommonArgs,
    client::{Client, ClientError, Response, queue_name},
    confirm::{ConfirmArgs, accept_loss, confirmed},
    defaults,
    exit::{Exit, Failure},
    output::{notice, print, setting_change, setting_text},
    preflight::{Impact, all_settings, dead_letter_order, preview},
    slips::check_new_names,
    sqs_attributes::SQS,
};

/// Runs `trellis queues create`.
pub(crate) fn create(
    queue: &str,
    settings: &SettingsArgs,
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let client = common.connect()?;
    Plan::check(&client, &[queue.to_owned()], settings, Mode::Create)?.run(confirm, common)
}

/// Runs `trellis queues set`.
pub(crate) fn set(
    queue: &str,
    settings: &SettingsArgs,
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let client = common.connect()?;
    let mode = Mode::Set {
        dry_run: confirm.dry_run,
    };
    let QueuePattern::Prefix(prefix) = QueuePattern::new(queue) else {
        return Plan::check(&client, &[queue.to_owned()], settings, mode)?.run(confirm, common);
    };
    let names: Vec<_> = all_queues(&client, prefix)?
        .into_iter()
        .map(|queue| queue.name)
        // A queue cannot be its own dead-letter queue.
        .filter(|name| settings.dead_letter_queue.as_ref() != Some(name))
        .collect();
    let action = match names.len() {
        0 => {
            return Err(no_match(&client, prefix));
        }
        1 => format!("change the settings of {}", names[0]),
        n => format!(
            "change the settings of {n} tubes and queues: {}",
            names.join(", ")
        ),
    };
    let plan = Plan::check(&client, &names, settings, mode)?;
    if !confirm.dry_run {
        confirmed(&action, confirm)?;
    }
    plan.run(confirm, common)
}

/// Runs `trellis tubes convert`. A single name need not exist, because an idle tube does not.
pub(super) fn convert(
    pattern: &str,
    history_s: Option<u32>,
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let client = common.connect()?;
    let like_a_tube = || SettingsArgs::like_a_tube(history_s.unwrap_or(HISTORY_DEFAULT_S));
    // Where failed jobs need a period, one that the user has chosen applies to them too.
    let fallback = match history_s {
        Some(_) => None,
        None => Some(FAILED_HISTORY_FALLBACK_S),
    };
    let QueuePattern::Prefix(prefix) = QueuePattern::new(pattern) else {
        let current = client.settings(pattern)?;
        let mut settings = match &current {
            Some(current) => repeated_conversion(pattern, current, history_s)?,
            None => like_a_tube(),
        };
        if current.is_none_or(|current| current.history_s.is_none()) {
            settings = settings.with_failed_history_fallback(fallback);
        }
        return set(pattern, &settings, confirm, common);
    };
    let tubes = all_queues(&client, prefix)?;
    if tubes.is_empty() {
        return Err(no_match(&client, prefix));
    }
    let names: Vec<_> = tubes
        .into_iter()
        .filter(|tube| !tube.managed)
        .map(|tube| tube.name)
        .collect();
    if names.is_empty() {
        client.require_all_shards()?;
        common.print_done(&format!(
            "every tube that matches {pattern} is already a queue"
        ));
        return Ok(());
    }
    let settings = like_a_tube().with_failed_history_fallback(fallback);
    let plan = Plan::check(&client, &names, &settings, Mode::Create)?;
    if !confirm.dry_run {
        confirmed(&format!("convert {}", names.join(", ")), confirm)?;
    }
    plan.run(confirm, common)
}

/// Returns the settings that `tubes convert` changes if the tube is already a queue. Fails if the
/// queue has a retry limit or a backoff, which a conversion must not remove silently.
fn repeated_conversion(
    queue: &str,
    current: &Settings,
    history_s: Option<u32>,
) -> Result<SettingsArgs, Failure> {
    let history_s = history_s.or(current.history_s.is_none().then_some(HISTORY_DEFAULT_S));
    let has_backoff = current.retry_delay_s.min(current.retry_delay_max_s) > 0;
    if current.max_retries.is_none() && !has_backoff {
        return Ok(SettingsArgs::only_history(history_s));
    }
    let history = history_s
        .map(|seconds| format!(" --history {seconds}s"))
        .unwrap_or_default();
    let reason = format!(
        "queue {queue} already exists with its own retry policy ({}); to leave retries to its workers, run \
         `trellis queues set {} --max-retries unlimited --retry-delay 0 --exhausted bury{history}`",
        retry_summary(current),
        shell_word(queue)
    );
    Err(Failure::new(Exit::Failed, reason))
}

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Create,
    Set { dry_run: bool },
}

/// The same settings for one or more queues, validated and not yet applied.
struct Plan<'a> {
    client: &'a Client,
    only_new: bool,
    /// The name and settings of the dead-letter queue, if it has to be created.
    dead_letter_queue: Option<(&'a str, ChangedSettings)>,
    queues: Vec<PlannedQueue>,
}

struct PlannedQueue {
    name: String,
    /// The current settings; null if it is not a queue yet.
    before: Value,
    changes: ChangedSettings,
    /// The settings with which it is created if it is not a queue yet.
    initial: ChangedSettings,
    impact: Impact,
}

impl PlannedQueue {
    /// Describes a queue's change, as in `created: max_retries 5`, `changed: max_retries 3 -> 5` or
    /// `unchanged`.
    fn describe(&self, after: &Value) -> String {
        let (requested, is_new) = (json!(self.changes), self.before.is_null());
        let before = &self.before;
        let mut changes = Vec::new();
        let mut compare = |name: &str, old: &Value, new: &Value| {
            if is_new {
                changes.push(format!("{name} {}", setting_text(name, new)));
            } else if old != new {
                changes.push(setting_change(name, old, new));
            }
        };
        for (name, value) in requested.as_object().into_iter().flatten() {
            let (old, new) = (&before[name], &after[name]);
            match value.as_object() {
                Some(parts) => parts
                    .keys()
                    .for_each(|part| compare(&format!("{name}.{part}"), &old[part], &new[part])),
                None => compare(name, old, new),
            }
        }
        if self.changes.sqs.is_some() && before[SQS].is_null() {
            changes.insert(0, "for SQS clients".to_owned());
        }
        match (is_new, changes.is_empty()) {
            (true, true) => "created".to_owned(),
            (true, false) => format!("created: {}", changes.join(", ")),
            (false, true) => "unchanged".to_owned(),
            (false, false) => format!("changed: {}", changes.join(", ")),
        }
    }
}

impl<'a> Plan<'a> {
    fn check(
        client: &'a Client,
        names: &[String],
        args: &'a SettingsArgs,
        mode: Mode,
    ) -> Result<Self, Failure> {
        let (only_new, dry_run) = (mode == Mode::Create, mode == Mode::Set { dry_run: true });
        let change = ProposedChange {
            settings: args.changes(names)?,
            consumer: None,
        };
        let (mut planned, mut queues, mut dead_letter_queue) = (BTreeMap::new(), Vec::new(), None);
        if let Some(name) = &args.dead_letter_queue
            && args.create_dead_letter_queue
            && let existing = client.queue(name)?
            && existing.as_ref().is_none_or(|tube| !tube.managed)
        {
            let creation = ProposedChange {
                settings: defaults::for_dead_letter_queue(
                    change.settings.sqs.is_some(),
                    existing.is_some(),
                ),
                consumer: None,
            };
            preview(client, name, &creation, dry_run)?;
            planned.insert(name.clone(), None);
            dead_letter_queue = Some((name.as_str(), creation.settings));
        }
        let mut new_names: Vec<_> = dead_letter_queue.iter().map(|(name, _)| *name).collect();
        for name in names {
            let existing = client.queue(name)?;
            if existing.is_none() {
                new_names.push(name);
            }
            let before = existing.as_ref().map(all_settings).unwrap_or_default();
            if only_new && !before.is_null() {
                return Err(already_exists_error(name));
            }
            let current = existing.as_ref().and_then(|queue| queue.settings.as_ref());
            let mut changes = args.changes_from(&change.settings, current);
            let mut initial = if only_new || !before.is_null() {
                changes.clone()
            } else {
                defaults::for_tube(&changes, existing.is_some())
            };
            let proposed = ProposedChange {
                settings: initial.clone(),
                consumer: None,
            };
            let impact = preview(client, name, &proposed, dry_run)?;
            impact.check_unlimited(name, &changes)?;
            if impact.expires_failed_jobs_with_history
                && let Some(period) = args.failed_history_fallback
            {
                changes.failed_history_s = Some(Some(period));
                initial.failed_history_s = Some(Some(period));
            }
            planned.insert(name.clone(), change.settings.dead_letter_queue.clone());
            queues.push(PlannedQueue {
                name: name.clone(),
                before,
                changes,
                initial,
                impact,
            });
        }
        if args.dead_letter_queue.is_some() {
            dead_letter_order(client, &planned)
                .map_err(|error| missing_dead_letter_queue(client, error, args))?;
        }
        check_new_names(client, &new_names, |other| {
            args.dead_letter_queue.as_deref() == Some(other) || planned.contains_key(other)
        });
        Ok(Self {
            client,
            only_new,
            dead_letter_queue,
            queues,
        })
    }

    fn run(&self, confirm: &ConfirmArgs, common: &CommonArgs) -> Result<(), Failure> {
        let warnings = self
            .queues
            .iter()
            .flat_map(|queue| queue.impact.warnings(&queue.name));
        accept_loss(&warnings.collect::<Vec<_>>(), confirm)?;
        if confirm.dry_run {
            self.print_dry_run(common);
            return Ok(());
        }
        let mut unused = self.create_dead_letter_queue()?;
        let mut done = 0;
        change_each(
            &self.queues,
            |queue| &queue.name,
            |queue| {
                let response = self
                    .write(queue)
                    .map_err(|error| self.on_write_failed(error, done, unused))?;
                done += 1;
                let created = unused.take();
                if common.json {
                    response.print();
                    return Ok(());
                }
                if let Some(name) = created {
                    print(&format!("{name}: created\n"));
                }
                let after = response.parse()?;
                let summary = after
                    .settings
                    .as_ref()
                    .map(retry_summary)
                    .unwrap_or_default();
                let (name, change) = (&queue.name, queue.describe(&all_settings(&after)));
                print(&format!("{name}: {change}\n{name}: {summary}\n"));
                let rule = after.settings.and_then(|settings| settings.from_body);
                if queue.changes.per_key.is_some()
                    && queue.before.is_null()
                    && after.ready + after.in_flight > 0
                    && rule.is_none()
                {
                    notice(&format!(
                        "{name}: beanstalkd jobs have no key without --key-from"
                    ));
                }
                Ok(())
            },
        )?;
        self.client.require_all_shards()
    }

    /// Prints the changes that would be made.
    fn print_dry_run(&self, common: &CommonArgs) {
        if let Some((name, _)) = &self.dead_letter_queue
            && !common.json
        {
            print(&format!("{name} would be created\n"));
        }
        for queue in &self.queues {
            let requested = json!(queue.changes);
            let report = json!({
                "dry_run": true,
                "name": queue.name,
                "before": queue.before,
                "changes": requested,
                "after": queue.impact.settings,
                "discards": queue.impact.discards,
                "discards_history": queue.impact.discards_history,
                "samples": queue.impact.samples,
            });
            print(&if common.json {
                format!("{report}\n")
            } else {
                format!(
                    "{} would be {}\n{}{}",
                    queue.name,
                    queue.describe(&requested),
                    format_effects(queue, &requested),
                    format_samples(&queue.impact.samples)
                )
            });
        }
    }

    /// Creates the dead-letter queue if that is planned, and returns its name if this call created
    /// it.
    fn create_dead_letter_queue(&self) -> Result<Option<&'a str>, Failure> {
        let Some((name, settings)) = self.dead_letter_queue.clone() else {
            return Ok(None);
        };
        match self.client.create_queue(name, settings) {
            Ok(_) => Ok(Some(name)),
            Err(error) if error.has_code(Code::Conflict) => Ok(None),
            Err(error) => Err(error.into_write_failure().context(name)),
        }
    }

    fn write(&self, queue: &PlannedQueue) -> Result<Response<Queue>, ClientError> {
        if queue.before.is_null() {
            match self.client.create_queue(&queue.name, queue.initial.clone()) {
                // Another client has created it since the check.
                Err(error) if error.has_code(Code::Conflict) && !self.only_new => {}
                created => return created,
            }
        }
        self.client.change_queue(&queue.name, queue.changes.clone())
    }

    /// Builds the error for a write that failed after the checks passed. It first tries to delete a
    /// newly created dead-letter queue that is still `unused`. The error says which changes were
    /// already made.
    fn on_write_failed(&self, error: ClientError, done: usize, unused: Option<&str>) -> Failure {
        let name = &self.queues[done].name;
        let mut failure = if error.has_code(Code::Conflict) && self.only_new {
            already_exists_error(name)
        } else {
            error.into_write_failure().context(name)
        };
        // Deleting is safe even if the write took effect, because the cluster does not delete a
        // queue that is in use or has messages.
        if let Some(unused) = unused
            && !queue_name(unused)
                .is_ok_and(|name| self.client.call(&DeleteQueue::request(name, ())).is_ok())
        {
            failure = failure.context(format!("stopped after creating {unused}"));
        }
        match done {
            0 => failure,
            _ => failure.context(format!(
                "stopped after {done} of {} queues",
                self.queues.len()
            )),
        }
    }
}

/// Describes the indirect effects of a change: the settings that change although no flag names
/// them, and the resulting retry policy.
fn format_effects(queue: &PlannedQueue, requested: &Value) -> String {
    let (name, is_new) = (&queue.name, queue.before.is_null());
    let Some(settings) = &queue.impact.settings else {
        return String::new();
    };
    let defaults = queue.initial.apply(&Default::default()).ok();
    let defaults = json!(defaults.as_ref().map(Settings::from));
    let (before, after) = (
        if is_new { &defaults } else { &queue.before },
        json!(settings),
    );
    let mut text = String::new();
    for (setting, value) in after.as_object().into_iter().flatten() {
        if requested.get(setting).is_none() && before[setting] != *value {
            text += &format!(
                "{name}: also {}\n",
                setting_change(setting, &before[setting], value)
            );
        }
    }
    text + &format!("{name}: {}\n", retry_summary(settings))
}

fn already_exists_error(queue: &str) -> Failure {
    Failure::new(
        Exit::Failed,
        format!("queue {queue} already exists: change it with `trellis queues set`"),
    )
}

fn missing_dead_letter_queue(
    client: &Client,
    error: ClientError,
    settings: &SettingsArgs,
) -> Failure {
    match &settings.dead_letter_queue {
        Some(name)
            if error.field() == Some("dead_letter_queue")
                && error.has_code(Code::QueueNotFound)
                && matches!(client.queue(name), Ok(None)) =>
        {
            let reason = format!(
                "the dead-letter queue {name} does not exist: pass --create-dead-letter-queue to create it"
            );
            Failure::new(Exit::Failed, reason)
        }
        _ => error.into(),
    }
}
