//! Sends finished messages again, one by one.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use trellis_api::{
    Code, Operation as _,
    exit::ExitOutcome,
    fields::{message_id, parse_id},
    history::{Coverage, RESENT_FROM, SearchQuery},
    messages::Message,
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

/// An error names at most this many full keys, so that it stays readable.
const NAMED_KEYS_MAX: usize = 20;

/// The messages that were not sent again because their keys are full.
#[derive(Default)]
pub(super) struct FullKeys {
    messages: u64,
    /// Describes each key, with its first refused message.
    keys: Vec<String>,
}

impl FullKeys {
    /// Fails if a key was full.
    pub(super) fn require_none(mut self) -> Result<(), Failure> {
        if self.keys.is_empty() {
            return Ok(());
        }
        let unnamed = self.keys.len().saturating_sub(NAMED_KEYS_MAX);
        self.keys.truncate(NAMED_KEYS_MAX);
        self.keys
            .extend((unnamed > 0).then(|| format!("and {unnamed} more")));
        let (count, keys) = (message_count(self.messages), self.keys.join(", "));
        let reason = format!(
            "could not resend {count} of full keys: {keys}; repeat the command when they have room"
        );
        Err(Failure::new(Exit::Failed, reason))
    }
}

/// The finished messages that have no copy yet. They are collected first, so that a copy that is
/// dropped at once is not sent again.
pub(super) struct Originals {
    /// Each message, with its key.
    pub(super) jobs: BTreeMap<JobId, Option<String>>,
    pub(super) skipped: Tally,
    pub(super) history: Coverage,
}

impl Originals {
    /// Finds those that match `query`, and are among `ids` if that is given.
    pub(super) fn find(
        client: &Client,
        queue: &TubeName,
        query: &SearchQuery,
        ids: Option<&BTreeSet<JobId>>,
    ) -> Result<Self, ClientError> {
        // A copy is sent after its original has finished, so none precedes the period.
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
                let is_wanted = |job: &JobId| ids.is_none_or(|ids| ids.contains(job));
                let Some(job) = parse_id("id", &message.id).ok().filter(is_wanted) else {
                    return;
                };
                // The copies that an earlier run sent may be done by now, and so match too.
                let is_done_copy = query.outcome == Some(ExitOutcome::Done)
                    && message.labels.contains_key(RESENT_FROM);
                if resent.contains(&message.id) || is_done_copy {
                    skipped.already_resent += 1;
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

    /// Sends the copies, oldest first, and counts them in `tally`. A full key stops only its own.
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
            // The key may have room by now, but this message would overtake the refused one.
            if key.is_some_and(|key| refused_keys.contains(key)) {
                full.messages += 1;
                continue;
            }
            // The same key for every run, so that two simultaneous runs send one copy.
            match send_copy(client, queue, &id, Some(format!("resend-{id}"))) {
                Ok(_) => tally.done += 1,
                Err(error) if error.has_code(Code::NotKept) => tally.not_kept += 1,
                Err(error) if is_key_full(&error) => {
                    refused_keys.extend(key);
                    // The copy of a message without a key can get one from its body.
                    let name = one_line(key.unwrap_or("the body's key"));
                    full.keys.push(format!("{name} in {queue} (from {id})"));
                    full.messages += 1;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// A full queue has the same code, so only the setting that the error names tells them apart.
fn is_key_full(error: &ClientError) -> bool {
    error.has_code(Code::QueueFull) && error.failure.message.contains("per_key.max_messages")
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
