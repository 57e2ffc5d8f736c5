//! Checks of queue settings that run before a command changes anything.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use trellis_api::{
    Code, Operation as _, Problem,
    from_body::BodySample,
    queues::{Preview, ProposedChange, Queue},
    routes::PreviewQueue,
    settings::{ChangedSettings, Exhausted, Settings, validate_settings},
};

use crate::{
    client::{Client, ClientError, queue_name},
    output::{format_duration, message_count, notice},
    sqs_attributes::SQS,
};

/// The effect of new settings on existing messages.
#[derive(Debug)]
pub struct Impact {
    pub(crate) discards: u64,
    discards_soon: u64,
    pub(crate) discards_history: u64,
    starts_dropping: bool,
    retention: u64,
    /// Whether the webhook already has exactly the proposed headers.
    pub(crate) same_headers: bool,
    /// Whether failed jobs would have no period of their own, and the cluster cannot keep them.
    pub(crate) expires_failed_jobs_with_history: bool,
    pub(crate) samples: Vec<BodySample>,
    /// All settings after the change. `None` if the cluster has not validated them.
    pub(crate) settings: Option<Settings>,
}

impl Impact {
    /// Fails if `changes` remove the period of failed jobs, although that would shorten it.
    pub(crate) fn check_unlimited(
        &self,
        queue: &str,
        changes: &ChangedSettings,
    ) -> Result<(), ClientError> {
        if changes.failed_history_s == Some(None) && self.expires_failed_jobs_with_history {
            let detail = format!(
                "{queue}: only the upgraded cluster keeps failed jobs without a period; see `trellis upgrade finish`"
            );
            return Err(Problem::new(Code::UpgradeUnfinished, detail).into());
        }
        Ok(())
    }

    /// Describes each kind of data that the change discards.
    pub fn warnings(&self, queue: &str) -> Vec<String> {
        let records = self.discards_history;
        let history = (records > 0).then(|| {
            let plural = if records == 1 { "" } else { "s" };
            format!("{queue}: the change deletes up to {records} record{plural} of its history, including any failed jobs among them")
        });
        let dropping = self.starts_dropping.then(|| {
            format!(
                "{queue}: messages that exhaust their retries will be discarded instead of kept"
            )
        });
        [self.retention_warning(queue), history, dropping]
            .into_iter()
            .flatten()
            .collect()
    }

    fn retention_warning(&self, queue: &str) -> Option<String> {
        let loss = match (self.discards, self.discards_soon) {
            (0, 0) => return None,
            (now, 0) => message_count(now),
            (0, soon) => format!("{} within a minute unless delivered", message_count(soon)),
            (now, soon) => format!(
                "{} now, and {soon} more within a minute unless delivered",
                message_count(now)
            ),
        };
        let retention = format_duration(self.retention);
        Some(format!(
            "{queue}: a retention of {retention} discards {loss}"
        ))
    }
}

/// Parses a request body from user input, with the error that the server would return for it.
pub(crate) fn parse_body<T: DeserializeOwned>(json: &str) -> Result<T, ClientError> {
    serde_json::from_str(json).map_err(|error| {
        // serde's position refers to JSON that the CLI generated, so it is removed from the
        // message.
        let position = format!(" at line {} column {}", error.line(), error.column());
        Problem::new(Code::Malformed, error.to_string().replace(&position, "")).into()
    })
}

/// Parses settings and a consumer from a project file or a backup.
pub fn parse_change(
    settings: &Map<String, Value>,
    consumer: Option<&Value>,
) -> Result<ProposedChange, ClientError> {
    validate(settings)?;
    let change = match consumer {
        Some(consumer) => json!({ "settings": settings, "consumer": consumer }),
        None => json!({ "settings": settings }),
    };
    parse_body(&change.to_string())
}

/// A queue's current settings, including the SQS ones, in the form of `ChangedSettings`. It is null
/// for a plain tube.
pub(crate) fn all_settings(queue: &Queue) -> Value {
    let mut settings = json!(queue.settings);
    if let (Value::Object(fields), Some(sqs)) = (&mut settings, queue.sqs) {
        fields.insert(SQS.to_owned(), json!(sqs));
    }
    settings
}

fn validate(settings: &Map<String, Value>) -> Result<(), Problem> {
    validate_settings(settings).map_err(|detail| Problem::new(Code::Malformed, detail))
}

/// Validates a change of a queue, which need not exist yet, and returns its effect on existing
/// messages. With `dry_run`, a missing permission causes only a notice.
pub fn preview(
    client: &Client,
    queue: &str,
    change: &ProposedChange,
    dry_run: bool,
) -> Result<Impact, ClientError> {
    // The settings are also validated locally, for a dry run with a token that may not preview.
    if let Value::Object(settings) = json!(change.settings) {
        validate(&settings)?;
    }
    let retention = change.settings.retention_s.flatten().map(u64::from);
    let result = client.call(&PreviewQueue::request(queue_name(queue)?, change.clone()));
    let Preview {
        discards,
        discards_soon,
        discards_history,
        starts_dropping,
        same_headers,
        keeps_failed_jobs,
        samples,
        settings,
    } = match result {
        Err(error) if error.has_code(Code::NotAllowed) && dry_run => {
            let reason = error.failure.message;
            notice(&format!("{queue}: not validated by the cluster: {reason}"));
            Preview::default()
        }
        result => result?.parse()?,
    };
    let has_no_period = settings.as_ref().is_some_and(|settings| {
        settings.history_s.is_some() && settings.failed_history_s.is_none()
    });
    Ok(Impact {
        expires_failed_jobs_with_history: has_no_period && !keeps_failed_jobs,
        settings,
        discards,
        discards_soon,
        discards_history,
        // A user who asks for `drop` has already chosen this loss.
        starts_dropping: starts_dropping && change.settings.exhausted != Some(Exhausted::Drop),
        retention: retention.unwrap_or_default(),
        same_headers,
        samples,
    })
}

/// Orders planned changes so that each queue follows its dead-letter queue. Applied in that order,
/// no intermediate state has a loop or a missing queue. Fails if the final state would have one.
///
/// `planned` maps each queue to the `dead_letter_queue` of its `ChangedSettings`.
pub fn dead_letter_order(
    client: &Client,
    planned: &BTreeMap<String, Option<Option<String>>>,
) -> Result<Vec<String>, ClientError> {
    let invalid = |code, detail: String| {
        Problem::new(code, detail)
            .with_field("dead_letter_queue")
            .into()
    };
    let (mut order, mut checked) = (Vec::new(), BTreeSet::new());
    for first in planned.keys() {
        let (mut chain, mut next) = (Vec::new(), Some(first.clone()));
        while let Some(name) = next.filter(|name| !checked.contains(name)) {
            if chain.contains(&name) {
                let reason = format!(
                    "{first}: the dead-letter queues would form a loop: {} -> {name}",
                    chain.join(" -> ")
                );
                return Err(invalid(Code::DeadLetterLoop, reason));
            }
            next = match planned.get(&name) {
                Some(Some(target)) => target.clone(),
                _ => match client.settings(&name) {
                    Ok(Some(settings)) => settings.dead_letter_queue,
                    Ok(None) if planned.contains_key(&name) => None,
                    Ok(None) if client.queue(&name)?.is_some() => {
                        let reason = format!("{first}: {}", Problem::plain_tube(&name).detail());
                        return Err(invalid(Code::QueueNotFound, reason));
                    }
                    Ok(None) => {
                        let reason =
                            format!("{first}: the dead-letter queue {name} does not exist");
                        return Err(invalid(Code::QueueNotFound, reason));
                    }
                    // A token may send to a queue that it cannot read. The cluster checks the rest
                    // of the chain.
                    Err(error) if error.has_code(Code::NotAllowed) => None,
                    Err(error) => return Err(error),
                },
            };
            chain.push(name);
        }
        order.extend(
            chain
                .iter()
                .rev()
                .filter(|name| planned.contains_key(*name))
                .cloned(),
        );
        checked.extend(chain);
    }
    Ok(order)
}
