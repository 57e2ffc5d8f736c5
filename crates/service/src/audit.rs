//! The audit log: who changed what, from where, and how many messages that affected.

use std::fmt::Display;

use serde_json::Value;
use trellis_api::{
    Code, Params, PathParams, Problem, QueryParams as _, RawResponse, Route,
    bulk::Progress,
    fields::parse_json,
    routes::OperationId,
    schedules::DryRun,
    send::{SendStatus, SentMessages},
    settings::ChangedSettings,
    tokens::Access,
};
use trellis_types::TubeName;

use crate::{auth::access::Caller, context::Context, routing::link::problem_of};

/// Client-supplied text is truncated to this many characters.
const TEXT_CHARS_MAX: usize = 1_000;
/// At most this many message IDs of a request are logged.
const IDS_MAX: usize = 20;

/// One line of the audit log. It is written when this is dropped, because a change can take effect even if its client
/// disconnects before the response.
pub struct AuditEntry<'a> {
    caller: &'a Caller,
    operation: String,
    /// The result to log, or `None` to write no line. It starts as the code for an unknown outcome.
    result: Option<String>,
    change: Option<String>,
    messages: Option<u64>,
}

impl<'a> AuditEntry<'a> {
    /// Starts an entry. `operation` is logged, so it must not contain secrets.
    pub fn new(caller: &'a Caller, operation: impl Display) -> Self {
        Self {
            caller,
            operation: one_line(&operation.to_string()),
            result: Some(Code::OutcomeUnknown.name()),
            change: None,
            messages: None,
        }
    }

    /// Writes the line. The result is `ok`, `accepted` or an error code.
    pub fn finish(mut self, result: &str, messages: Option<u64>) {
        (self.result, self.messages) = (Some(result.to_owned()), messages);
    }

    /// Writes the line, with either the number of affected messages or the error's code.
    pub fn finish_with(self, outcome: Result<Option<u64>, &Problem>) {
        match outcome {
            Ok(messages) => self.finish("ok", messages),
            Err(problem) => self.finish(&problem.code().name(), None),
        }
    }

    /// Starts an entry for an API request. Returns `None` unless the request is an administrative change.
    pub(crate) fn for_request(
        cx: &Context<'a>,
        id: OperationId,
        route: &Route,
        params: &Params<'_>,
    ) -> Option<Self> {
        let is_read = match id {
            OperationId::PreviewQueue | OperationId::SelectMessages => true,
            OperationId::PutSchedule => {
                DryRun::decode(cx.raw.query()).is_ok_and(|query| query.dry_run)
            }
            _ => route.method.is_safe(),
        };
        if route.access != Access::Admin || is_read {
            return None;
        }
        // A client may pass a whole token instead of its ID, so the secret part is removed from the path.
        let path = cx.raw.path();
        let logged_path = match id {
            OperationId::DeleteToken => path.rsplit_once('_').map_or(path, |(public, _)| public),
            _ => path,
        };
        let mut entry = Self::new(cx.caller, format_args!("{} {logged_path}", cx.raw.method));
        entry.change = describe_change(id, &cx.raw.body).map(|text| one_line(&text));
        if id == OperationId::DeleteQueue {
            entry.messages = <TubeName as PathParams>::decode(params)
                .ok()
                .and_then(|name| cx.local.backlog(&name));
        }
        Some(entry)
    }

    /// Writes the line for an API request, with the result taken from its response.
    pub(crate) fn finish_response(mut self, id: OperationId, response: &RawResponse) {
        let messages = self.messages;
        match problem_of(response) {
            // A request for a schedule is tried in one group after another. Groups without the schedule log nothing.
            Some(problem) if problem.code() == Code::ScheduleNotFound => self.result = None,
            // The error carries a selection if the queue's deletion has started and outlasts this request.
            Some(problem) if problem.selection().is_some() => self.finish("accepted", messages),
            Some(problem) => self.finish_with(Err(&problem)),
            None => self.finish(
                "ok",
                messages.or_else(|| count_changed(id, response.body())),
            ),
        }
    }
}

impl Drop for AuditEntry<'_> {
    fn drop(&mut self) {
        let Some(result) = &self.result else { return };
        tracing::info!(
            target: "audit",
            audit = true,
            by = self.caller.name(),
            from = %self.caller.address(),
            %result,
            change = self.change.as_deref().map(tracing::field::display),
            messages = self.messages,
            "{}",
            self.operation
        );
    }
}

fn one_line(text: &str) -> String {
    text.chars()
        .filter(|character| !character.is_control())
        .take(TEXT_CHARS_MAX)
        .collect()
}

/// Returns the part of a request body that describes the change, as JSON.
///
/// Only known fields are logged. Consumers and schedules also contain secrets, URLs and message bodies, and an unknown
/// field may be a misplaced secret.
fn describe_change(id: OperationId, body: &[u8]) -> Option<String> {
    let fields: &[&str] = match id {
        OperationId::PutQueue | OperationId::PatchQueue => {
            parse_json::<ChangedSettings>(body).map(|_| &[]).ok()?
        }
        OperationId::PauseQueue => &["for_s"],
        OperationId::CreateToken => &["name", "rights", "kind"],
        OperationId::ActOnMessages => &["action", "to", "ids", "all", "in_flight"],
        OperationId::PutConsumer => &["kind", "concurrency", "outage_grace_s"],
        OperationId::PutSchedule => &["cron", "zone", "at", "queue", "paused"],
        _ => return None,
    };
    let mut change: serde_json::Map<String, Value> = parse_json(body).ok()?;
    change.retain(|name, value| {
        fields.is_empty() || (fields.contains(&name.as_str()) && *value != false)
    });
    if let Some(Value::Array(ids)) = change.get_mut("ids")
        && ids.len() > IDS_MAX
    {
        ids.truncate(IDS_MAX);
        ids.push("…".into());
    }
    Some(Value::Object(change).to_string())
}

/// Returns the number of messages that a response reports as changed or added.
fn count_changed(id: OperationId, response: &[u8]) -> Option<u64> {
    match id {
        OperationId::ActOnMessages => Some(parse_json::<Progress>(response).ok()?.done),
        OperationId::ImportMessages | OperationId::ResendMessage => {
            let sent = parse_json::<SentMessages>(response).ok()?.messages;
            Some(
                sent.iter()
                    .filter(|message| message.status == SendStatus::New)
                    .count() as u64,
            )
        }
        _ => None,
    }
}
