//! The audit log: who changed what, from where, and how many messages that affected.

use std::fmt::Display;

use serde_json::{Value, json};
use trellis_api::{
    Code, Params, PathParams, Problem, RawRequest, RawResponse,
    bulk::Progress,
    conversion::Conversion,
    copy::CopiedMessage,
    failed_jobs::FailedJobProgress,
    fields::{message_id, parse_id, parse_json},
    resend::ResentMessages,
    routes::OperationId,
    send::{SendStatus, SentMessages},
    settings::ChangedSettings,
};
use trellis_types::TubeName;

use crate::{
    audit_policy::{AuditPolicy, CountSource, LoggedFields},
    audit_text,
    auth::access::Caller,
    context::Context,
    messages::selections::Selection,
    routing::link::problem_of,
};

/// One line of the audit log. It is written when this is dropped, because a change can take effect
/// even if its client disconnects before the response.
pub struct AuditEntry<'a> {
    caller: &'a Caller,
    operation: String,
    /// The result to log, or `None` to write no line. It starts as the code for an unknown outcome.
    result: Option<String>,
    change: Option<String>,
    messages: Option<u64>,
    policy: AuditPolicy,
}

impl<'a> AuditEntry<'a> {
    /// Starts an entry. `operation` is logged, so it must not contain secrets.
    pub fn new(caller: &'a Caller, operation: impl Display) -> Self {
        Self {
            caller,
            operation: audit_text::operation(&operation.to_string()),
            result: Some(Code::OutcomeUnknown.name()),
            change: None,
            messages: None,
            policy: AuditPolicy {
                fields: LoggedFields::None,
                count: CountSource::None,
            },
        }
    }

    /// Adds a description of the requested change, which must not contain secrets.
    pub fn describe(&mut self, change: &Value) {
        self.change = Some(audit_text::change(change));
    }

    /// Writes the line of a request that lacks a permission. Requests without a valid token are
    /// logged elsewhere at a limited rate, because anyone can send them.
    pub fn refuse(mut self) {
        self.result = self.caller.has_token().then(|| Code::NotAllowed.name());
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

    /// Starts an entry for an API request that is about to be executed. See [`Self::for_head`].
    pub(crate) fn for_request(
        cx: &Context<'a>,
        id: OperationId,
        params: &Params<'_>,
    ) -> Option<Self> {
        let mut entry = Self::for_head(cx.caller, cx.raw, id)?;
        if let Some(change) = describe_change(entry.policy.fields, &cx.raw.body) {
            entry.describe(&change);
        }
        if entry.policy.count == CountSource::Backlog {
            entry.messages = <TubeName as PathParams>::decode(params)
                .ok()
                .and_then(|name| cx.local.backlog(&name));
        }
        Some(entry)
    }

    /// Starts an entry from a request's method and path. Returns `None` unless it is an
    /// administrative change.
    pub(crate) fn for_head(caller: &'a Caller, raw: &RawRequest, id: OperationId) -> Option<Self> {
        let policy = AuditPolicy::of(id, raw)?;
        // A client may pass a whole token instead of its ID, so the secret part is removed from the
        // path.
        let path = raw.path();
        let logged_path = match id {
            OperationId::DeleteToken => path.rsplit_once('_').map_or(path, |(public, _)| public),
            _ => path,
        };
        let mut entry = Self::new(caller, format_args!("{} {logged_path}", raw.method));
        entry.policy = policy;
        Some(entry)
    }

    /// Writes the line for an API request, with the result taken from its response.
    pub(crate) fn finish_response(mut self, id: OperationId, response: &RawResponse) {
        if id == OperationId::ConvertTube && is_routine_conversion(response) {
            self.result = None;
            return;
        }
        let messages = self.messages;
        let count = self.policy.count;
        if id == OperationId::ResendMessage
            && let Ok(sent) = parse_json::<SentMessages>(response.body())
            && let Some(copy) = sent.messages.first()
        {
            self.describe(&json!({ "copy": copy.id }));
        }
        if id == OperationId::CopyMessage
            && let Ok(copy) = parse_json::<CopiedMessage>(response.body())
        {
            self.describe(&json!({ "copy": copy.id, "to": copy.queue }));
        }
        match problem_of(response) {
            // A request for a schedule is tried in one group after another. Groups without the
            // schedule log nothing.
            Some(problem) if problem.code() == Code::ScheduleNotFound => self.result = None,
            // The error carries a selection if the queue's deletion has started and outlasts this
            // request.
            Some(problem) if problem.selection().is_some() => self.finish("accepted", messages),
            Some(problem) => self.finish_with(Err(&problem)),
            None => self.finish(
                "ok",
                messages.or_else(|| count_changed(count, response.body())),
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
            user = self.caller.user().map(audit_text::user),
            from = %self.caller.address(),
            %result,
            change = self.change.as_deref().map(tracing::field::display),
            messages = self.messages,
            "{}",
            self.operation
        );
    }
}

/// Whether a conversion found a queue, as every starting worker does, or a name that is moving to
/// another group, for which the request is repeated many times a second.
fn is_routine_conversion(response: &RawResponse) -> bool {
    match problem_of(response) {
        Some(problem) => problem.code() == Code::QueueNotFound,
        None => parse_json::<Conversion>(response.body()).is_ok_and(|result| !result.converted),
    }
}

/// Returns the part of a request body that describes the change, as JSON.
///
/// Only known fields are logged. Consumers and schedules also contain secrets, URLs and message
/// bodies, and an unknown field may be a misplaced secret.
fn describe_change(logged: LoggedFields, body: &[u8]) -> Option<Value> {
    let fields: &[&str] = match logged {
        LoggedFields::None => return None,
        LoggedFields::Settings => parse_json::<ChangedSettings>(body).map(|_| &[]).ok()?,
        LoggedFields::Only(fields) => fields,
    };
    let mut change: serde_json::Map<String, Value> = parse_json(body).ok()?;
    change.retain(|name, value| {
        fields.is_empty() || (fields.contains(&name.as_str()) && *value != false)
    });
    if let Some(token) = change.remove("selection")
        && let Some((state, filter)) = token.as_str().and_then(Selection::conditions)
    {
        change.extend(state.map(|state| ("state".to_owned(), json!(state))));
        change.insert("filter".to_owned(), json!(filter));
    }
    // A text filter quotes part of a message body, and often names the person whose data is being
    // deleted.
    if let Some(text) = change
        .get_mut("filter")
        .and_then(|filter| filter.get_mut("text"))
    {
        *text = json!("[redacted]");
    }
    let ids = change.get_mut("ids").and_then(Value::as_array_mut);
    for id in ids.into_iter().flatten() {
        if let Some(job) = id.as_str().and_then(|id| parse_id("ids", id).ok()) {
            *id = json!(message_id(job));
        }
    }
    Some(Value::Object(change))
}

/// Returns the number of messages that a response reports as changed or added.
fn count_changed(source: CountSource, response: &[u8]) -> Option<u64> {
    match source {
        CountSource::Progress => Some(parse_json::<Progress>(response).ok()?.done),
        CountSource::FailedJobProgress => {
            Some(parse_json::<FailedJobProgress>(response).ok()?.done)
        }
        CountSource::SentMessages => {
            let sent = parse_json::<SentMessages>(response).ok()?.messages;
            Some(
                sent.iter()
                    .filter(|message| {
                        matches!(message.status, SendStatus::New | SendStatus::Replaced)
                    })
                    .count() as u64,
            )
        }
        CountSource::ResentMessages => {
            let resent = parse_json::<ResentMessages>(response).ok()?.messages;
            Some(resent.iter().filter(|copy| copy.id.is_some()).count() as u64)
        }
        CountSource::None | CountSource::Backlog => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_has_parsed_ids_and_no_text_from_bodies() {
        let padded = format!("msg_{}7", "0".repeat(9_000));
        let body = json!({"ids": [padded, "8"], "filter": {"text": "ann@example.com"}});
        assert_eq!(
            describe_change(
                LoggedFields::Only(&["ids", "filter"]),
                body.to_string().as_bytes()
            ),
            Some(json!({"ids": ["msg_7", "msg_8"], "filter": {"text": "[redacted]"}}))
        );
    }
}
