//! Sends finished messages again.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use trellis_api::{
    Code, Operation as _,
    exit::ExitOutcome,
    failed_jobs::{DEADLINE_FIELD, FullKey},
    fields::{message_id, parse_id},
    history::{Coverage, RESENT_FROM, SearchQuery},
    messages::Message,
    phrases::KEY_LIMIT,
    resend::Resend,
    routes::{ResendMessage, ResendMessages},
    send::SentMessages,
};
use trellis_types::{JobId, TubeName, limits};

use super::{search::for_each_match, tally::Tally};
use crate::{
    client::{Client, ClientError, Response},
    exit::{Exit, Failure},
    output::{message_count, one_line},
};

/// The maximum number of keys listed in the error about keys that have reached their message limit.
const NAMED_KEYS_MAX: usize = 20;

/// The idempotency key of every batch. The cluster appends `-` and each message's ID, so that two
/// concurrent commands send only one copy.
const IDEMPOTENCY_KEY: &str = "resend";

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
        let mut progress = Progress {
            queue,
            tally,
            full,
            refused_keys: HashSet::new(),
        };
        let originals: Vec<_> = self
            .jobs
            .iter()
            .map(|(job, key)| (message_id(*job), key.as_deref()))
            .collect();
        for batch in originals.chunks(limits::MESSAGES_PER_COMMAND_MAX) {
            progress.send(batch, |ids| send_batch(client, queue, ids))?;
        }
        Ok(())
    }
}

/// For each message of a request, whether its copy was sent.
type Results = Vec<Result<(), ClientError>>;

/// Counts the copies of one queue.
struct Progress<'a> {
    queue: &'a TubeName,
    tally: &'a mut Tally,
    full: &'a mut FullKeys,
    refused_keys: HashSet<&'a str>,
}

impl<'a> Progress<'a> {
    /// Sends the messages with these IDs and keys through `request`. If that fails, nothing is
    /// counted.
    fn send(
        &mut self,
        originals: &[(String, Option<&'a str>)],
        request: impl FnOnce(Vec<String>) -> Result<Results, ClientError>,
    ) -> Result<(), ClientError> {
        // If an earlier message of a key was refused, skip the later ones even if the key has room
        // by now, to keep them in order.
        let wanted: Vec<_> = originals
            .iter()
            .filter(|(_, key)| key.is_none_or(|key| !self.refused_keys.contains(key)))
            .collect();
        let results = if wanted.is_empty() {
            Vec::new()
        } else {
            request(wanted.iter().map(|(id, _)| id.clone()).collect())?
        };
        self.full.messages += (originals.len() - wanted.len()) as u64;
        let mut first_error = None;
        for ((id, key), result) in wanted.into_iter().zip(results) {
            match result {
                Ok(()) => self.tally.done += 1,
                Err(error) if error.field() == Some(DEADLINE_FIELD) => {
                    self.tally.past_deadline += 1;
                }
                Err(error) if error.has_code(Code::NotKept) => self.tally.not_kept += 1,
                Err(error) if is_key_full(&error) => {
                    self.refused_keys.extend(*key);
                    let refused = FullKey {
                        key: key.map(str::to_owned),
                        jobs: 1,
                        first_id: id.clone(),
                    };
                    self.full.add(self.queue, refused);
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        first_error.map_or(Ok(()), Err)
    }
}

fn send_batch(client: &Client, queue: &TubeName, ids: Vec<String>) -> Result<Results, ClientError> {
    let request = ResendMessages::request(queue.clone(), Resend { ids });
    let resent = client.call_with_key(&request, Some(IDEMPOTENCY_KEY))?;
    let results = resent.parse()?.messages.into_iter();
    Ok(results
        .map(|result| result.error.map_or(Ok(()), |problem| Err(problem.into())))
        .collect())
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

#[cfg(test)]
mod tests {
    use trellis_api::Problem;

    use super::*;

    #[test]
    fn a_full_key_is_left_out_of_later_batches_and_an_error_hides_no_copy() {
        let mut tally = Tally::default();
        let mut full = FullKeys::default();
        let mut progress = Progress {
            queue: &TubeName::default_tube(),
            tally: &mut tally,
            full: &mut full,
            refused_keys: HashSet::new(),
        };
        let refusal = |detail| Err(Problem::new(Code::QueueFull, detail).into());
        let first = [("1".to_owned(), Some("ann"))];
        let result = progress.send(&first, |_| Ok(vec![refusal(KEY_LIMIT)]));
        result.expect("a full key does not end the command");

        let second = [("2", Some("ann")), ("3", None), ("4", Some("bob"))];
        let second = second.map(|(id, key)| (id.to_owned(), key));
        let result = progress.send(&second, |ids| {
            assert_eq!(ids, ["3", "4"]);
            Ok(vec![refusal("the queue is full"), Ok(())])
        });
        assert!(result.expect_err("a full queue").has_code(Code::QueueFull));
        assert_eq!((tally.done, full.messages), (1, 2));
    }
}
