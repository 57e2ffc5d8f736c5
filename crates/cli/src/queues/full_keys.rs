//! Reports the messages that were not sent again, because their keys are full.

use std::collections::{BTreeMap, BTreeSet};

use trellis_api::failed_jobs::FullKey;
use trellis_types::TubeName;

use crate::{
    client::ClientError,
    exit::{Exit, Failure},
    output::{message_count, one_line},
};

/// The maximum number of keys listed in the error about keys that have reached their message limit.
const NAMED_KEYS_MAX: usize = 20;

/// The messages that were not sent again because their keys are *full*, that is, at the limit
/// `per_key.max_messages`.
#[derive(Clone, Default)]
pub(super) struct FullKeys {
    messages: u64,
    /// The ID of the first refused message, by queue and key.
    keys: BTreeMap<(TubeName, Option<String>), String>,
    /// The errors of the requests in which full keys have refused every job.
    errors: BTreeSet<String>,
}

impl FullKeys {
    pub(super) fn add(&mut self, queue: &TubeName, full: FullKey) {
        self.messages += full.jobs;
        self.keys
            .entry((queue.clone(), full.key))
            .or_insert(full.first_id);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.errors.is_empty()
    }

    pub(super) fn add_error(&mut self, queue: &TubeName, error: ClientError) {
        self.errors.insert(error.failure.context(queue).message);
    }

    /// Fails if any message was not resent because its key had reached `per_key.max_messages`.
    pub(super) fn require_none(self) -> Result<(), Failure> {
        let mut reasons = Vec::new();
        if !self.keys.is_empty() {
            reasons.push(format!(
                "could not resend {} of full keys: {}; repeat the command when they have room",
                message_count(self.messages),
                self.format_keys()
            ));
        }
        reasons.extend(self.errors);
        if reasons.is_empty() {
            return Ok(());
        }
        Err(Failure::new(Exit::Failed, reasons.join("; ")))
    }

    fn format_keys(&self) -> String {
        let mut names = Vec::new();
        for ((queue, key), id) in self.keys.iter().take(NAMED_KEYS_MAX) {
            // If the original had no key, the queue has derived the copy's key from its body.
            let name = one_line(key.as_deref().unwrap_or("the body's key"));
            names.push(format!("{name} in {queue} (from {id})"));
        }
        if self.keys.len() > NAMED_KEYS_MAX {
            names.push(format!("and {} more", self.keys.len() - NAMED_KEYS_MAX));
        }
        names.join(", ")
    }
}
