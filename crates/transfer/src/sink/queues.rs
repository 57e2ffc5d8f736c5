//! Recreates the managed queues of a backup in a running cluster.
//!
//! The plan is validated before anything is changed. Queues are then created without the limits
//! that could reject their own messages, and get those limits once the messages are imported. A
//! queue that already exists keeps its settings, unless a worker has converted it during a move.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use trellis_api::{
    Code, Operation,
    consumer::NewConsumer,
    conversion,
    import::{IMPORTED_MESSAGE_BYTES_MAX, ImportedMessages},
    queues::{Pause, ProposedChange, Queue},
    routes::{ImportMessages, PatchQueue, PauseQueue, PutConsumer, PutQueue},
    settings::{ChangedSettings, Exhausted, Settings, setting_names, settings_json},
};
use trellis_cli::{
    client::{Client, ClientError},
    exit::{Exit, Failure},
    output::{message_count, setting_text},
    preflight::{dead_letter_order, parse_change, preview},
    queues::backlog,
};
use trellis_push::{Annotations as QueueAnnotations, Consumer, DeliveryKind};
use trellis_queue::managed::{Policy, QueueConfig};
use trellis_types::{JobId, TubeName};
use trellis_wire::binlog::LoggedJob;

use crate::{
    copier::Copier,
    progress_file::ProgressFile,
    source::{bodies::BodyPosition, file::FileSource, managed::ManagedMetadata},
};

/// A validated plan for the queues of an import.
pub(crate) struct RestorePlan {
    pub(crate) api: Client,
    /// The selected queues whose messages go through the import route.
    pub(crate) queues: BTreeSet<TubeName>,
    /// The messages that are too large for the HTTP import route, and are put as plain jobs
    /// instead.
    oversized: BTreeSet<JobId>,
    /// The queues to create. Each comes after its dead-letter queue.
    new_queues: Vec<NewQueue>,
    /// What the import loses, or exposes to a loss.
    pub(crate) losses: Vec<String>,
    /// The other ways in which the result will differ from the backup.
    pub(crate) differences: Vec<String>,
}

struct NewQueue {
    name: TubeName,
    settings: ChangedSettings,
    /// The settings that can reject messages. They are applied after the import, because the backup
    /// may hold more messages than they allow, for example in a dead-letter queue.
    limits: ChangedSettings,
    consumer: Option<NewConsumer>,
    pause: Option<u32>,
}

/// The messages to import into one queue.
#[derive(Default)]
struct QueueLoad<'a> {
    messages: u64,
    bytes: u64,

    oversized: u64,
    dead_letter_sources: BTreeSet<&'a TubeName>,
}

impl RestorePlan {
    /// Builds the plan and checks it against the cluster, without changing anything.
    pub(crate) fn new(
        api: Client,
        store: &FileSource,
        tubes: &[TubeName],
        progress_file: &ProgressFile,
    ) -> Result<Self, Failure> {
        let mut plan = Self {
            api,
            queues: BTreeSet::new(),
            oversized: BTreeSet::new(),
            new_queues: Vec::new(),
            losses: Vec::new(),
            differences: Vec::new(),
        };
        let managed = &store.managed;
        let mut loads: BTreeMap<_, _> = managed
            .selected(tubes)
            .map(|name| (name, QueueLoad::default()))
            .collect();
        for job in &store.jobs {
            if let Some(load) = loads.get_mut(&job.tube) {
                let bytes = managed.stored_bytes(job);
                load.messages += 1;
                load.bytes += bytes as u64;

                if bytes > IMPORTED_MESSAGE_BYTES_MAX {
                    load.oversized += 1;
                    plan.oversized.insert(job.header.job);
                }
                load.dead_letter_sources
                    .extend(managed.dead_letter_source(job.header.job));
            }
        }
        for (name, load) in loads {
            plan.plan_queue(name, &load, managed, progress_file)
                .map_err(|failure| failure.context(name))?;
        }
        let planned = plan
            .new_queues
            .iter()
            .map(|new| (new.name.to_string(), new.settings.dead_letter_queue.clone()));
        let order = dead_letter_order(&plan.api, &planned.collect())?;
        let order: BTreeMap<_, _> = order.into_iter().zip(0_usize..).collect();
        plan.new_queues
            .sort_by_key(|new| order.get(new.name.as_str()));
        Ok(plan)
    }

    /// Returns whether a job goes through the import route rather than the beanstalkd protocol.
    pub(crate) fn uses_api(&self, job: &LoggedJob<BodyPosition>) -> bool {
        self.queues.contains(&job.tube) && !self.oversized.contains(&job.header.job)
    }

    fn plan_queue(
        &mut self,
        name: &TubeName,
        load: &QueueLoad<'_>,
        managed: &ManagedMetadata,
        progress_file: &ProgressFile,
    ) -> Result<(), Failure> {
        // Send an empty import request to test whether the caller may use the route for this queue.
        let probe = ImportMessages::request(name.clone(), ImportedMessages::default());
        let unsupported = match self.api.call(&probe) {
            Ok(_) => None,
            Err(error) => match error.code() {
                Some(Code::QueueNotFound) => None,
                Some(Code::NotAllowed | Code::NoToken) => Some(error.failure.message),
                _ => return Err(error.failure),
            },
        };
        if let Some(reason) = unsupported {
            if progress_file.is_unfinished(name) {
                return Err(Failure::new(Exit::Failed, reason));
            }
            if !self.losses.contains(&reason) {
                self.losses.push(reason);
            }
            return Ok(());
        }
        self.queues.insert(name.clone());
        self.check_messages(name, load)?;
        let mut next = Some(name);
        while let Some(current) =
            next.filter(|candidate| self.new_queues.iter().all(|new| new.name != **candidate))
            && let Some(queue) = managed.queue(current)
        {
            // The pattern has no `..`, so that a new field is a compile error until it is handled
            // here.
            let QueueConfig {
                policy,
                annotations,
                // The target assigns its own version and salt.
                version: _,
                salt: _,
                // A queue that was being deleted is recreated with the messages that it still had.
                deleting: _,
            } = queue;
            let saved = settings_json(policy);
            let existing = self.api.queue(current.as_str())?;
            let mut pause = managed.pause_remaining(current);
            // A move to another shard closes and pauses a queue, saves it and deletes it. A worker
            // can convert the name again before the import, and the tenant must not lose its
            // settings to those defaults.
            let is_converted_during_move = policy.closed
                && pause.is_some()
                && !progress_file.is_unfinished(current)
                && existing.as_ref().is_some_and(has_conversion_defaults);
            if let Some(existing) = existing
                && let Some(settings) = &existing.settings
                && !progress_file.is_unfinished(current)
                && !is_converted_during_move
            {
                if current == name {
                    self.check_existing(name, &existing, settings, policy, load)?;
                }
                break;
            }
            let mut change = parse_change(&saved, None)?;
            if is_converted_during_move {
                // The queue is in use, so the import must not stop its producers or workers.
                change.settings.closed = Some(false);
                pause = None;
                self.differences.push(format!(
                    "{current} exists with the default settings of a conversion, and gets the backup's settings"
                ));
            }
            let effect = preview(&self.api, current.as_str(), &change, false)?;
            self.losses.extend(effect.warnings(current.as_str()));
            if QueueAnnotations::read(annotations).sqs.is_some() {
                self.losses.push(format!(
                    "{current}: its tags and SQS-only attributes, such as DelaySeconds and ContentBasedDeduplication, are lost; set them again"
                ));
            }
            if let Some(schedules) = managed.describe_schedules(current) {
                let loss = format!("{current}: {schedules} are lost; create them again");
                self.losses.push(loss);
            }
            let consumer = self.check_consumer(current, annotations)?;
            let mut settings = change.settings;
            let limits = take_limits(&mut settings);
            self.new_queues.push(NewQueue {
                name: current.clone(),
                settings,
                limits,
                consumer,
                pause,
            });
            next = policy.dead_letter_queue.as_ref();
        }
        Ok(())
    }

    fn check_messages(&mut self, name: &TubeName, load: &QueueLoad<'_>) -> Result<(), Failure> {
        if load.oversized > 0 {
            self.losses.push(format!("{name}: {} of more than {IMPORTED_MESSAGE_BYTES_MAX} bytes will be imported without history", message_count(load.oversized)));
        }
        for source in &load.dead_letter_sources {
            // Check that dead letters can be moved back to `source`, by previewing it as this
            // queue's dead-letter queue. Both need permission to send and the same Raft group.
            let mut link = ProposedChange::default();
            link.settings.dead_letter_queue = Some(Some(source.to_string()));
            match preview(&self.api, name.as_str(), &link, false) {
                Ok(_) => {}
                Err(error) if error.has_code(Code::Contradiction) => self.losses.push(format!(
                    "{name}: dead letters cannot be redriven to {source}, which is in another shard"
                )),
                Err(error) => return Err(error.failure),
            }
        }
        Ok(())
    }

    /// Checks that the messages fit into an existing queue, which keeps its settings. Settings that
    /// differ from the backup cause warnings.
    fn check_existing(
        &mut self,
        name: &TubeName,
        existing: &Queue,
        settings: &Settings,
        policy: &Policy,
        load: &QueueLoad<'_>,
    ) -> Result<(), Failure> {
        let current = json!(settings);
        let backed_up = Settings::from(policy);
        let saved = settings_json(policy);
        // Some settings, such as `history_s`, are omitted unless they are set.
        let saved = setting_names().map(|key| (key, saved.get(key).unwrap_or(&Value::Null)));
        for (setting, saved) in saved.filter(|(key, saved)| current[*key] != **saved) {
            let findings = if load.messages > 0 && endangers_messages(setting, settings, &backed_up)
            {
                &mut self.losses
            } else {
                &mut self.differences
            };
            findings.push(format!(
                "{name} exists and keeps {setting} {}; the backup has {}",
                setting_text(setting, &current[setting]),
                setting_text(setting, saved)
            ));
        }
        if load.messages == 0 {
            return Ok(());
        }
        if settings.closed {
            return Err(Failure::new(
                Exit::Failed,
                "the queue is closed; open it with `trellis queues set --closed=false`",
            ));
        }
        for (limit, maximum, needed) in [
            (
                "max_messages",
                settings.max_messages,
                backlog(existing) + load.messages,
            ),
            ("max_bytes", settings.max_bytes, existing.bytes + load.bytes),
        ] {
            if let Some(maximum) = maximum.filter(|maximum| *maximum < needed) {
                let reason = format!(
                    "{limit} is {maximum}, and the import needs {needed}; raise it with `trellis queues set`"
                );
                return Err(Failure::new(Exit::Failed, reason));
            }
        }
        Ok(())
    }

    /// Returns the request that restores a queue's consumer, if it has one and the cluster accepts
    /// it.
    fn check_consumer(
        &mut self,
        name: &TubeName,
        annotations: &[u8],
    ) -> Result<Option<NewConsumer>, Failure> {
        let Some(saved) = QueueAnnotations::read(annotations).consumer else {
            return Ok(None);
        };
        let has_custom_id_prefix = saved.has_custom_id_prefix();
        let result = saved_consumer(saved).and_then(|mut consumer| {
            if !has_custom_id_prefix {
                // This cluster assigns IDs that the receiver may know from the backup's cluster,
                // so the webhook needs a prefix of its own.
                consumer.id_prefix = None;
            }
            let change = ProposedChange {
                consumer: Some(consumer),
                ..ProposedChange::default()
            };
            preview(&self.api, name.as_str(), &change, false).map(|_| change.consumer)
        });
        match result {
            Ok(consumer) => Ok(consumer),
            Err(error) if error.is_transient() => Err(error.failure),
            Err(error) => {
                self.losses.push(format!(
                    "{name}: its consumer is lost: {}",
                    error.failure.message
                ));
                Ok(None)
            }
        }
    }

    /// Creates the missing queues, without the limits that could reject their own messages.
    pub(crate) fn create_queues(&self, copier: &mut Copier) -> Result<(), Failure> {
        for queue in &self.new_queues {
            copier.check_interrupted()?;
            copier.progress_file.begin_queue(&queue.name)?;
            self.write::<PutQueue>(queue, queue.settings.clone())?;
            copier.report.created.push(queue.name.to_string());
            // A webhook queue starts paused, as after a full restore, so that a recovery drill does
            // not call production receivers.
            let is_webhook = queue
                .consumer
                .as_ref()
                .is_some_and(|new_consumer| new_consumer.url.is_some());
            if let Some(seconds) = is_webhook.then_some(u32::MAX).or(queue.pause) {
                self.write::<PauseQueue>(
                    queue,
                    Pause {
                        for_s: Some(seconds),
                    },
                )?;
                copier.report.paused.push(queue.name.to_string());
            }
            if let Some(consumer) = &queue.consumer {
                self.write::<PutConsumer>(queue, consumer.clone())?;
            }
        }
        Ok(())
    }

    /// Gives the new queues their limits, after their messages have been imported.
    pub(crate) fn apply_limits(&self, progress_file: &mut ProgressFile) -> Result<(), Failure> {
        for queue in &self.new_queues {
            self.write::<PatchQueue>(queue, queue.limits.clone())?;
            progress_file.end_queue(&queue.name)?;
        }
        Ok(())
    }

    fn write<O: Operation<Path = TubeName>>(
        &self,
        queue: &NewQueue,
        body: O::Body,
    ) -> Result<(), Failure> {
        self.api
            .call(&O::request(queue.name.clone(), body))
            .map(drop)
            .map_err(|error| error.into_write_failure().context(&queue.name))
    }
}

/// Returns the request that sets a consumer of a backup again.
pub(crate) fn saved_consumer(saved: Consumer) -> Result<NewConsumer, ClientError> {
    // The kind is parsed, because a backup from a newer release may have one that this release does
    // not know.
    let parsed = parse_change(&Map::new(), Some(&json!({ "kind": saved.kind })))?;
    let consumer = parsed.consumer.unwrap_or_default();
    if saved.kind != DeliveryKind::Url {
        return Ok(consumer);
    }
    let headers = saved.headers.iter();
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Ok(NewConsumer {
        kind: consumer.kind,
        url: Some(saved.url),
        secret: saved.secrets.first().map(|secret| secret.text().to_owned()),
        outage_grace_s: saved.outage_grace_s,
        headers: Some(headers.collect()),
        id_prefix: Some(saved.id_prefix),
        // The concurrency limit is restored with the queue's settings.
        concurrency: None,
    })
}

/// Whether the value that an existing queue has for `setting` can discard or reorder messages that
/// the queue in the backup would have kept.
fn endangers_messages(setting: &str, existing: &Settings, backed_up: &Settings) -> bool {
    let drops = |settings: &Settings| {
        settings.dead_letter_queue.is_none() && settings.exhausted == Exhausted::Drop
    };
    match setting {
        "retention_s" => {
            existing.retention_s.unwrap_or(u32::MAX) < backed_up.retention_s.unwrap_or(u32::MAX)
        }
        "exhausted" | "dead_letter_queue" => drops(existing) && !drops(backed_up),
        "max_retries" => {
            drops(existing)
                && existing.max_retries.unwrap_or(u32::MAX)
                    < backed_up.max_retries.unwrap_or(u32::MAX)
        }
        "per_key" => backed_up.per_key.ordered && !existing.per_key.ordered,
        _ => false,
    }
}

/// Whether nobody has configured `existing` since it was converted.
fn has_conversion_defaults(existing: &Queue) -> bool {
    let defaults = [true, false].map(|keeps_failed_jobs| {
        json!(Settings::from(&conversion::default_policy(
            keeps_failed_jobs
        )))
    });
    existing.consumer.is_none()
        && existing.sqs.is_none()
        && defaults.contains(&json!(existing.settings))
}

/// Takes the settings that could refuse imported messages, and must therefore be set afterwards.
fn take_limits(settings: &mut ChangedSettings) -> ChangedSettings {
    // Every field is listed, so that a new setting does not compile until it is classified.
    let ChangedSettings {
        closed,
        max_messages,
        max_bytes,
        ops_per_day,
        // Large messages are imported with `put`. With `from_body` set, they could get a
        // deduplication ID from their body and replace other messages.
        from_body,
        max_retries: _,
        retry_delay_s: _,
        retry_delay_max_s: _,
        dead_letter_queue: _,
        exhausted: _,
        processing_timeout_s: _,
        retention_s: _,
        concurrency: _,
        rate: _,
        per_key: _,
        history_s: _,
        history_bytes: _,
        failed_history_s: _,
        sqs: _,
    } = settings;
    ChangedSettings {
        closed: std::mem::take(closed),
        max_messages: std::mem::take(max_messages),
        max_bytes: std::mem::take(max_bytes),
        ops_per_day: std::mem::take(ops_per_day),
        from_body: std::mem::take(from_body),
        ..ChangedSettings::default()
    }
}
