//! Sends finished messages again, one by one.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use trellis_api::{
    Code, Operation as _,
    exit::ExitOutcome,
    failed_jobs::{DEADLINE_FIELD, FullKey},
    fields::{message_id, parse_id},
    history::{Coverage, RESENT_FROM, SearchQuery},
    messages::Message,
    phrases::KEY_LIMIT,
    routes::ResendMessage,
    send::SentMessages,
};
use trellis_types::{JobId, TubeName};

use super::{search::for_each_match, tally::Tally};
use crate::{
    client::{Client, ClientError, Response},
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

/// The finished messages that have not been resent yet. The list is completed before any copy is
/// sent. Otherwise, a copy that the queue drops at once could match the search and be resent too.
pub(super) struct Originals {
    /// Each message, with its key.
    pub(super) jobs: BTreeMap<JobId, Option<String>>,
    pub(super) skipped: Tally,
    pub(super) history: Coverage,
}

impl Originals {
    /// Finds the finished messages that match `query` and have no copy.
    pub(super) fn find(
        client: &Client,
        queue: &TubeName,
        query: &SearchQuery,
    ) -> Result<Self, ClientError> {
        // Find the copies that were already sent. A copy is sent after its original has finished,
        // so the search need not go back further than `query.since`.
        let copies = SearchQuery {
            since: query.since.clone(),
            only_resent: true,
            ..SearchQuery::default()
        };
        let mut resent = HashSet::new();
        for_each_match(client, queue.as_str(), copies, |mut copy| {
            resent.extend(copy.labels.remove(RESENT_FROM))
        })?;
        let (mut jobs, mut skipped) = (BTreeMap::new(), Tally::default());
        let (history, unsearched) =
            for_each_match(client, queue.as_str(), query.clone(), |message| {
                let Ok(job) = parse_id("id", &message.id) else {
                    return;
                };
                // A search for done messages also finds completed copies from an earlier resend.
                // Skip them, so that repeating the command does not copy the copies.
                let is_done_copy = query.outcome == Some(ExitOutcome::Done)
                    && message.labels.contains_key(RESENT_FROM);
                if resent.contains(&message.id) || is_done_copy {
                    skipped.already_resent += 1;
                } else if message.past_deadline {
                    skipped.past_deadline += 1;
                } else if has_body(&message) {
                    jobs.insert(job, message.key);
                } else {
                    skipped.not_kept += 1;
                }
            })?;
        skipped.not_kept += unsearched as u64;
        Ok(Self {
            jobs,
            skipped,
            history,
        })
    }

    /// Sends a copy of each message, oldest first, and counts them in `tally`. Once a key reaches
    /// its message limit, its remaining messages are skipped and counted in `full`.
    pub(super) fn send(
        &self,
        client: &Client,
        queue: &TubeName,
        tally: &mut Tally,
        full: &mut FullKeys,
    ) -> Result<(), ClientError> {
        let mut refused_keys = HashSet::new();
        for (job, key) in &self.jobs {
            let (id, key) = (message_id(*job), key.as_deref());
            // An earlier message with this key was refused. Skip this message even if the key has
            // room by now, to keep the key's messages in order.
            if key.is_some_and(|key| refused_keys.contains(key)) {
                full.messages += 1;
                continue;
            }
            // The idempotency key depends only on the message ID, so that two concurrent commands
            // send only one copy.
            match send_copy(client, queue, &id, Some(format!("resend-{id}"))) {
                Ok(_) => tally.done += 1,
                Err(error) if error.field() == Some(DEADLINE_FIELD) => tally.past_deadline += 1,
                Err(error) if error.has_code(Code::NotKept) => tally.not_kept += 1,
                Err(error) if is_key_full(&error) => {
                    refused_keys.extend(key);
                    let refused = FullKey {
                        key: key.map(str::to_owned),
                        jobs: 1,
                        first_id: id,
                    };
                    full.add(queue, refused);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Whether a send was refused because the message's key is full. A full queue has the same error
/// code, so this also checks which setting the error message names.
pub(super) fn is_key_full(error: &ClientError) -> bool {
    error.has_code(Code::QueueFull) && error.failure.message.contains(KEY_LIMIT)
}

pub(super) fn send_copy(
    client: &Client,
    queue: &TubeName,
    id: &str,
    key: Option<String>,
) -> Result<Response<SentMessages>, ClientError> {
    // With an idempotency key, the client can fail over without sending two copies.
    let key = key.unwrap_or_else(|| format!("resend-{:032x}", rand::random::<u128>()));
    let request = ResendMessage::request((queue.clone(), id.to_owned()), ());
    client.call_with_key(&request, Some(&key))
}

pub(super) fn has_body(message: &Message) -> bool {
    message.finished.as_ref().is_some_and(|exit| exit.has_body)
}
