//! Adf's JSON encoding.

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use super::message::{
    Action, BodyEncodingError, RawAction, RequestFields, ResponseHeader, Success,
};

pub(super) fn decode(frame: &[u8]) -> Result<RequestFields, &'static str> {
    let Ok(Value::Object(mut members)) = serde_json::from_slice(frame) else {
        return Err("expected a JSON object in UTF-8");
    };
    let mut text = |name: &str| match members.remove(name) {
        Some(Value::String(text)) => Some(text),
        _ => None,
    };
    let id = text("requestid").ok_or("requestid is missing or not a string")?;
    let action_name = text("action").unwrap_or_default();
    let action = Action::parse(&action_name);
    let queue = text("queue");
    let body = text("body").filter(|_| action.is_some_and(Action::is_push));
    let error = match (&queue, &body) {
        (None, _) => Some("queue is missing or not a string"),
        (_, None) if action.is_some_and(Action::is_push) => Some("body is missing or not a string"),
        _ => None,
    };
    Ok(RequestFields {
        action: action.map_or(RawAction::UnknownName(action_name), RawAction::Known),
        id,
        queue: queue.unwrap_or_default(),
        body: Bytes::from(body.unwrap_or_default()),
        error: error.map(str::to_owned),
    })
}

/// The field names are part of the protocol.
#[derive(Serialize)]
struct JsonResponse<'a> {
    action: &'a str,
    requestid: &'a str,
    queue: &'a str,
    result: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    duplications: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    messageid: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
}

pub(super) fn encode(
    header: &ResponseHeader<'_>,
    result: Result<&Success, &String>,
) -> Result<Vec<u8>, BodyEncodingError> {
    let mut response = JsonResponse {
        action: match header.action {
            RawAction::Known(action) => action.name(),
            RawAction::UnknownName(name) => name,
            RawAction::UnknownCode(_) => "",
        },
        requestid: header.id,
        queue: header.queue,
        result: result.map_or_else(String::as_str, |_| "ok"),
        body: None,
        duplications: None,
        messageid: None,
        count: None,
    };
    match result {
        Err(_) | Ok(Success::Empty) => {}
        Ok(Success::Pushed(message_id)) => response.messageid = Some(*message_id),
        Ok(Success::Count(count)) => response.count = Some(*count),
        Ok(Success::Pulled {
            body,
            duplications,
            message_id,
        }) => {
            response.body =
                Some(std::str::from_utf8(body).map_err(|_| BodyEncodingError::NotUtf8)?);
            response.duplications = Some(*duplications);
            response.messageid = Some(*message_id);
        }
    }
    // Serializing strings and integers cannot fail.
    Ok(serde_json::to_vec(&response).unwrap_or_default())
}
