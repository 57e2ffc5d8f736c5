//! Explains why `trellis queues purge` or `move` has skipped a message that was given by ID.

use std::collections::BTreeSet;

use trellis_api::{Code, Operation as _, messages::Message, routes::ShowMessage};
use trellis_types::{TubeName, shell_word};

use crate::{client::Client, output::notice};

/// What a lookup of one ID has found.
enum Lookup {
    Missing,
    Found(Box<Message>),
    /// The lookup failed, for example because the token may not read the queue.
    Unknown,
}

/// The IDs of an action, divided by whether their messages existed before it. Afterwards, a message
/// that the action removed looks like one that never existed.
pub(super) struct Targets<'a> {
    client: &'a Client,
    queue: &'a TubeName,
    missing: Vec<&'a String>,
    existing: Vec<&'a String>,
}

impl<'a> Targets<'a> {
    pub(super) fn look_up(client: &'a Client, queue: &'a TubeName, ids: &'a [String]) -> Self {
        let (missing, existing) = BTreeSet::from_iter(ids)
            .into_iter()
            .partition(|id| matches!(look_up(client, queue, id), Lookup::Missing));
        Self {
            client,
            queue,
            missing,
            existing,
        }
    }

    /// Prints a reason for each message that is missing, or that is still in the queue.
    /// `remedy_in_flight` returns the advice for the ID of a message in flight.
    pub(super) fn explain_skipped(&self, remedy_in_flight: impl Fn(&str) -> String) {
        let queue = self.queue;
        for id in &self.missing {
            notice(&format!(
                "{id} does not exist in {queue}; `trellis queues show {}` looks in all queues and in history",
                shell_word(id)
            ));
        }
        for id in &self.existing {
            if let Lookup::Found(message) = look_up(self.client, queue, id) {
                let is_in_flight = message.lease_ends_in_ms.is_some();
                let state = if is_in_flight { "is" } else { "was" };
                let is_held_elsewhere = message
                    .died
                    .is_some_and(|died| died.queue == queue.as_str());
                let remedy = if is_held_elsewhere {
                    "it belongs to a worker of the dead-letter queue, so name that queue".to_owned()
                } else {
                    remedy_in_flight(id)
                };
                notice(&format!("{id} {state} in flight; {remedy}"));
            }
        }
    }
}

fn look_up(client: &Client, queue: &TubeName, id: &str) -> Lookup {
    let request = ShowMessage::request((queue.clone(), id.to_owned()), ());
    match client.call_without_hint(&request, None) {
        Ok(response) => response
            .parse()
            .map_or(Lookup::Unknown, |message| Lookup::Found(Box::new(message))),
        Err(error) if error.has_code(Code::MessageNotFound) => Lookup::Missing,
        Err(_) => Lookup::Unknown,
    }
}
