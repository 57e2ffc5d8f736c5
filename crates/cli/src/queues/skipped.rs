//! Reports what a bulk action has changed, what it has skipped, and why.

use serde_json::{Value, json};
use trellis_api::bulk::{Progress, SkipReason, Skipped, Verb};
use trellis_types::shell_word;

use crate::{
    exit::{Exit, Failure},
    output::{message_count, notice},
};

/// The most IDs that a notice lists.
const LISTED_IDS_MAX: u64 = 10;

/// The combined responses to the requests of one action.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) done: u64,
    skipped: Vec<Skipped>,
}

impl Outcome {
    pub(super) fn add(&mut self, progress: Progress) {
        self.done += progress.done;
        for entry in progress.skipped {
            entry.add_to(&mut self.skipped);
        }
    }

    /// Adds messages that no request has covered.
    pub(super) fn skip(&mut self, reason: SkipReason, count: u64) {
        Skipped::counted(reason, count).add_to(&mut self.skipped);
    }

    /// Accounts for the rest of the `total` messages that the action was meant for.
    pub(super) fn complete(&mut self, total: u64) {
        let rest = total.saturating_sub(self.done + self.skipped());
        self.skip(SkipReason::Changed, rest);
    }

    pub(super) fn skipped(&self) -> u64 {
        self.skipped.iter().map(|entry| entry.count).sum()
    }

    pub(super) fn has_skipped(&self, reason: SkipReason) -> bool {
        self.skipped.iter().any(|entry| entry.reason == reason)
    }

    /// Returns the report of `--json`.
    pub(super) fn to_json(&self) -> Value {
        let mut report = json!({ "done": self.done });
        if !self.skipped.is_empty() {
            report["skipped"] = self.skipped().into();
            report["skip_reasons"] = json!(self.skipped);
        }
        report
    }

    /// Prints a notice for each reason. `queue` is the queue or pattern of the command.
    pub(super) fn explain(&self, verb: Verb, queue: &str) {
        for entry in &self.skipped {
            let subject = if entry.ids.len() as u64 == entry.count && entry.count <= LISTED_IDS_MAX
            {
                entry.ids.join(", ")
            } else {
                message_count(entry.count)
            };
            notice(&format!(
                "skipping {subject}: {}",
                explanation(entry, verb, queue)
            ));
        }
    }

    /// Fails if the dead letters of a closed or missing queue could not return to it.
    pub(super) fn require_all_sources(&self) -> Result<(), Failure> {
        let sources: Vec<_> = self
            .skipped
            .iter()
            .filter_map(|entry| entry.source.as_deref())
            .collect();
        if sources.is_empty() {
            return Ok(());
        }
        let reason = format!("dead letters could not return to {}", sources.join(", "));
        Err(Failure::new(Exit::Failed, reason))
    }
}

/// Fails unless an action has changed all the `named` jobs that the user gave by ID.
pub(super) fn require_all_named(done: u64, named: u64) -> Result<(), Failure> {
    if done >= named {
        return Ok(());
    }
    let reason = format!("skipped {} of the jobs that were named", named - done);
    Err(Failure::new(Exit::Failed, reason))
}

/// Returns why messages were skipped, and what the user can do about it.
fn explanation(entry: &Skipped, verb: Verb, queue: &str) -> String {
    let source = entry.source.as_deref().unwrap_or_default();
    match entry.reason {
        SkipReason::NotFound => {
            format!("not in {queue}; `trellis queues show ID` looks in all queues and in history")
        }
        SkipReason::InFlight if verb == Verb::Delete => {
            "in flight; add --in-flight to delete running jobs too".to_owned()
        }
        SkipReason::InFlight => format!(
            "in flight; run `trellis queues pause {}`, and try again when the workers have finished",
            shell_word(queue)
        ),
        SkipReason::InFlightElsewhere => {
            "in flight in the dead-letter queue, so name that queue".to_owned()
        }
        SkipReason::Buried => {
            "buried; `--state dead` moves buried messages, and makes them ready".to_owned()
        }
        SkipReason::NotDeadLetter => "only dead letters can return to a source queue".to_owned(),
        SkipReason::NotOrphaned => {
            "not in flight, or its worker is connected or has a lease".to_owned()
        }
        SkipReason::SourceClosed => format!(
            "the source queue is closed; run `trellis queues set {} --closed=false`",
            shell_word(source)
        ),
        SkipReason::SourceMissing => format!(
            "the source queue {source} does not exist; create it, or use `trellis queues move`"
        ),
        SkipReason::InTarget => "already in the target queue".to_owned(),
        SkipReason::OtherState | SkipReason::Changed => "changed in the meantime".to_owned(),
        SkipReason::Unknown => "not eligible".to_owned(),
    }
}
