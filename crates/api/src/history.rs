//! Message history: timelines, and searches across all states.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use trellis_queue::managed;
use trellis_types::JobId;
use utoipa::ToSchema;

use crate::{
    error::Problem,
    exit::{Exit, ExitOutcome},
    fields::{is_uuid, message_id, parse_id},
    messages::{Message, MessageState},
    operation::QueryParams,
    search::MessageQuery,
    text,
    workers::Worker,
};

/// The label in which a resent message has the ID of its original.
pub const RESENT_FROM: &str = "resent_from";

/// The maximum number of UUIDs in a search, which keeps its URL below 4 KiB.
pub const UUIDS_MAX: usize = 100;

/// The maximum number of IDs in a search, which is one page of results.
pub const SEARCHED_IDS_MAX: usize = 100;

/// What happened to a message.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Timeline {
    /// The message ID.
    pub id: String,
    /// Whether its current or final state is known.
    pub status: TimelineStatus,
    /// A human-readable description of the status.
    pub summary: String,
    /// Its current state, or the last state recorded in history. Omitted if neither is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Message, required = false)]
    pub message: Option<Message>,
    /// Its completed delivery attempts, oldest first; at most the latest 1,000.
    pub attempts: Vec<Attempt>,
    /// The number of completed attempts that are not in `attempts`.
    pub missing_attempts: u32,
    /// One entry for each time that it left a queue, oldest first.
    pub exits: Vec<Exit>,
    /// What else happened to it between attempts, oldest first.
    #[serde(default)]
    pub events: Vec<Event>,
}

/// A change of a message's state within its queue.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// The queue.
    pub queue: String,
    /// When it happened.
    #[schema(format = DateTime)]
    pub at: String,
    /// What happened.
    pub kind: EventKind,
    /// The message's deliveries until then.
    pub attempts: u32,
}

/// A change of a message's state within its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// It became a dead letter, because it exhausted its retries or was rejected.
    Dead,
    /// An operator retried it, or a client kicked it.
    Retried,
}

/// Whether the current or final state of a message is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TimelineStatus {
    /// It is in a queue or plain tube.
    Live,
    /// It no longer exists, and history records its outcome.
    Finished,
    /// History does not record its outcome, or the token may not read its queue.
    Gap,
}

/// A delivery that has ended.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Attempt {
    /// The attempt number, starting at 1.
    pub number: u32,
    /// The queue that delivered it.
    pub queue: String,
    /// When it began.
    #[schema(format = DateTime)]
    pub started_at: String,
    /// Its duration in milliseconds.
    pub duration_ms: u64,
    /// How it ended.
    pub outcome: AttemptOutcome,
    /// The worker that received the message. Omitted if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Worker, required = false)]
    pub worker: Option<Worker>,
    /// The error, if one was reported.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(required = false)]
    pub error: String,
    /// Up to 8 KiB of the error and its stack trace. Present only if `error` does not contain the
    /// whole text, and only for the latest 20 such attempts.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(required = false)]
    pub full_error: String,
    /// Whether the worker only postponed the job: it released the job without an error, in a queue
    /// without a retry limit. The outcome is still shown as `failed`. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub postponed: bool,
    /// The status with which a webhook receiver responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u16, required = false)]
    pub http_status: Option<u16>,
}

/// How a delivery ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AttemptOutcome {
    /// The worker acknowledged the message.
    Done,
    /// The worker reported a failure.
    Failed,
    /// The worker rejected the message.
    Rejected,
    /// The message was returned without counting a failure.
    Released,
    /// The worker buried the message.
    Buried,
    /// The worker did not settle the message in time.
    TimedOut,
    /// The worker's connection broke.
    Disconnected,
    /// A fault of the cluster ended it.
    Interrupted,
    /// The message never reached the worker.
    Undelivered,
    /// An operator deleted the message.
    Cancelled,
}

impl From<managed::AttemptOutcome> for AttemptOutcome {
    fn from(outcome: managed::AttemptOutcome) -> Self {
        use managed::AttemptOutcome as Stored;

        match outcome {
            Stored::Done => Self::Done,
            Stored::Failed
            | Stored::Reported
            | Stored::Died
            | Stored::Postponed
            | Stored::Resent
            | Stored::Dismissed
            | Stored::Superseded => Self::Failed,
            Stored::Rejected => Self::Rejected,
            Stored::Released | Stored::Retried => Self::Released,
            Stored::Buried => Self::Buried,
            Stored::TimedOut => Self::TimedOut,
            Stored::Disconnected => Self::Disconnected,
            Stored::Interrupted => Self::Interrupted,
            Stored::Undelivered => Self::Undelivered,
            Stored::Cancelled => Self::Cancelled,
        }
    }
}

/// A page of search results.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SearchResults {
    /// Messages in the queue, grouped by state, followed by finished messages, roughly newest
    /// first.
    pub messages: Vec<Message>,
    /// The `cursor` of the next page. Omitted on the last page. An empty page need not be the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub next: Option<String>,
    /// The number of messages and history records examined.
    pub examined: usize,
    /// The number of finished messages that might match `text` or `name`, but whose bodies were not
    /// kept.
    pub without_body: usize,
    /// Which finished messages a search can find.
    pub history: Coverage,
}

/// The period that a queue's history covers.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Coverage {
    /// Every message that finished after this time is kept. Omitted if the queue keeps no history.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, format = DateTime)]
    pub complete_since: Option<String>,
    /// The size of the history, which `history_bytes` limits.
    pub bytes: u64,
    /// Whether recording is suspended for lack of disk space.
    pub suspended: bool,
    /// A human-readable description of the coverage.
    pub summary: String,
}

impl Coverage {
    /// The coverage of a plain tube, or of a queue that keeps no history.
    pub fn without_history(queue: &str) -> Self {
        let word = trellis_types::shell_word(queue);
        Self {
            complete_since: None,
            bytes: 0,
            suspended: false,
            summary: format!(
                "{queue} keeps no history, so finished messages cannot be found; `trellis tubes convert {word}` enables it for a plain tube, and `trellis queues set {word} --history 24h` for a managed queue"
            ),
        }
    }
}

/// The query of a search.
#[derive(Clone, Debug, Default)]
pub struct SearchQuery {
    /// Unless it is empty, only these messages.
    pub ids: BTreeSet<JobId>,
    /// Unless it is empty, only messages whose bodies contain one of these UUIDs.
    pub uuids: BTreeSet<String>,
    /// Search only finished messages. It cannot be combined with `list.state`.
    pub only_finished: bool,
    /// Only finished messages that left the queue in this way. It implies `only_finished`.
    pub outcome: Option<ExitOutcome>,
    /// Only messages that are done with a reported failure, which the outcome `done` excludes. It
    /// implies `only_finished`.
    pub only_failed: bool,
    /// Only messages that finished, or if they have not, were sent, at or after this RFC 3339 time.
    pub since: Option<String>,
    /// As `since`, but before this time.
    pub until: Option<String>,
    /// Only messages with the label [`RESENT_FROM`].
    pub only_resent: bool,
    /// Leave out the failed jobs that have been retried, dismissed or superseded.
    pub only_unresolved: bool,
    /// The parameters that a search shares with a list. Without a state, all states are searched.
    pub list: MessageQuery,
}

impl SearchQuery {
    /// Restricts the search to the state of a live message, to `finished`, or to one outcome.
    pub fn set_state(&mut self, state: &str) -> Result<(), Problem> {
        self.list.state = serde_json::from_value(state.into()).ok();
        self.outcome = serde_json::from_value(state.into()).ok();
        self.only_failed = state == "failed";
        self.only_finished = state == "finished" || self.only_failed || self.outcome.is_some();
        if self.only_finished || self.list.state.is_some() {
            return Ok(());
        }
        let detail = format!(
            "invalid state {state:?}; expected ready, delayed, in_flight, dead, finished, done, failed, dropped, \
             expired, deleted, moved or replaced"
        );
        Err(Problem::malformed("state", detail))
    }

    /// Returns those of [`Self::uuids`] that `body` contains, or `None` if they exclude the body.
    pub fn match_uuids(&self, body: &[u8]) -> Option<Vec<String>> {
        if self.uuids.is_empty() {
            return Some(Vec::new());
        }
        Some(text::find_uuids(body, &self.uuids)).filter(|found| !found.is_empty())
    }

    /// Whether messages in this state are searched.
    pub fn includes(&self, state: MessageState) -> bool {
        !self.only_finished && self.list.state.is_none_or(|wanted| wanted == state)
    }
}

impl QueryParams for SearchQuery {
    fn encode(&self) -> String {
        let uuids = Vec::from_iter(self.uuids.iter().map(String::as_str)).join(",");
        let ids = Vec::from_iter(self.ids.iter().copied().map(message_id)).join(",");
        let ids_name = if self.ids.len() == 1 { "id" } else { "ids" };
        let search_params = (
            (ids_name, Some(ids).filter(|list| !list.is_empty())),
            ("uuids", Some(uuids).filter(|list| !list.is_empty())),
            ("state", self.outcome),
            (
                "state",
                (self.only_finished && self.outcome.is_none()).then_some(if self.only_failed {
                    "failed"
                } else {
                    "finished"
                }),
            ),
            ("since", &self.since),
            ("until", &self.until),
            ("resent", self.only_resent.then_some(true)),
            ("unresolved", self.only_unresolved.then_some(true)),
        );
        let search_params = serde_urlencoded::to_string(search_params).unwrap_or_default();
        let parts = [search_params, self.list.encode()].into_iter();
        let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
        parts.join("&")
    }

    fn decode(query: &str) -> Result<Self, Problem> {
        let (mut search, mut list_params) = (Self::default(), Vec::new());
        let mut state = None;
        for (name, value) in Vec::<(String, String)>::decode(query)? {
            match name.as_str() {
                "id" => search.ids = [parse_id("id", &value)?].into(),
                "ids" => search.ids = parse_ids(&value)?,
                "uuids" => search.uuids = parse_uuids(&value)?,
                "state" => state = Some(value),
                "since" => search.since = Some(value),
                "until" => search.until = Some(value),
                "resent" if value == "true" => search.only_resent = true,
                "unresolved" if value == "true" => search.only_unresolved = true,
                "resent" | "unresolved" => {
                    let detail = format!("invalid {name} {value:?}; expected true");
                    return Err(Problem::malformed(&name, detail));
                }
                _ => list_params.push((name, value)),
            }
        }
        search.list = MessageQuery::decode(&list_params.encode())?;
        if let Some(state) = state {
            search.set_state(&state)?;
        }
        Ok(search)
    }
}

fn parse_ids(list: &str) -> Result<BTreeSet<JobId>, Problem> {
    let ids = list.split(',');
    if ids.clone().count() > SEARCHED_IDS_MAX {
        let detail =
            format!("invalid ids; expected 1 to {SEARCHED_IDS_MAX} IDs, separated by commas");
        return Err(Problem::malformed("ids", detail));
    }
    ids.map(|id| parse_id("ids", id)).collect()
}

fn parse_uuids(list: &str) -> Result<BTreeSet<String>, Problem> {
    let uuids = list.split(',');
    if uuids.clone().count() > UUIDS_MAX || !uuids.clone().all(is_uuid) {
        let detail = format!("invalid uuids; expected 1 to {UUIDS_MAX} UUIDs, separated by commas");
        return Err(Problem::malformed("uuids", detail));
    }
    Ok(uuids.map(str::to_owned).collect())
}
