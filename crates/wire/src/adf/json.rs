use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use super::{Action, Done, Head, Parts, Unsayable, Word};

pub(super) fn read(frame: &[u8]) -> Result<Parts, &'static str> {
    let Ok(Value::Object(mut members)) = serde_json::from_slice(frame) else {
        return Err("expected a JSON object in UTF-8");
    };
    let mut text = |name: &str| match members.remove(name) {
        Some(Value::String(text)) => Some(text),
        _ => None,
    };
    let id = text("requestid").ok_or("requestid is missing or not a string")?;
    let word = text("action").unwrap_or_default();
    let action = Action::parse(&word);
    let queue = text("queue");
    let body = text("body").filter(|_| action.is_some_and(Action::pushes));
    let wrong = match (&queue, &body) {
        (None, _) => Some("queue is missing or not a string"),
        (_, None) if action.is_some_and(Action::pushes) => Some("body is missing or not a string"),
        _ => None,
    };
    Ok(Parts {
        action: action.map_or(Word::Text(word), Word::Known),
        id,
        queue: queue.unwrap_or_default(),
        body: Bytes::from(body.unwrap_or_default()),
        wrong: wrong.map(str::to_owned),
    })
}

#[derive(Serialize)]
struct Answer<'a> {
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

pub(super) fn write(head: &Head<'_>, said: Result<&Done, &String>) -> Result<Vec<u8>, Unsayable> {
    let mut answer = Answer {
        action: match head.action {
            Word::Known(action) => action.word(),
            Word::Text(word) => word,
            Word::Code(_) => "",
        },
        requestid: head.id,
        queue: head.queue,
        result: said.map_or_else(String::as_str, |_| "ok"),
        body: None,
        duplications: None,
        messageid: None,
        count: None,
    };
    match said {
        Err(_) | Ok(Done::Plainly) => {}
        Ok(Done::Pushed(message)) => answer.messageid = Some(*message),
        Ok(Done::Counted(count)) => answer.count = Some(*count),
        Ok(Done::Pulled {
            body,
            duplications,
            message,
        }) => {
            answer.body = Some(std::str::from_utf8(body).map_err(|_| Unsayable::NoText)?);
            answer.duplications = Some(*duplications);
            answer.messageid = Some(*message);
        }
    }
    // Text and numbers can always be written.
    Ok(serde_json::to_vec(&answer).unwrap_or_default())
}
