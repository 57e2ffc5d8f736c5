//! Translates a JSON response into the XML of the Query protocol.

use std::{borrow::Cow, io};

use bytes::Bytes;
use http::{HeaderValue, header};
use quick_xml::{
    Writer,
    escape::partial_escape,
    events::{BytesCData, BytesDecl, BytesText, Event},
};
use serde_json::{Value, json};
use trellis_api::RawResponse;

use crate::{
    action::Action,
    error::code_of,
    messages::content::{is_text, is_xml_character},
};

const SQS_NAMESPACE: &str = "http://queue.amazonaws.com/doc/2012-11-05/";
const STS_NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// An XML body, and the JSON body whose memory permit also stands for it.
struct XmlBody {
    xml: Vec<u8>,
    _json: Bytes,
}

impl AsRef<[u8]> for XmlBody {
    fn as_ref(&self) -> &[u8] {
        &self.xml
    }
}

/// Estimates how many bytes the XML escapes add to a JSON response.
pub(crate) fn escape_bytes(json: &[u8]) -> usize {
    4 * json
        .iter()
        .filter(|byte| matches!(byte, b'&' | b'<' | b'>'))
        .count()
}

/// Translates a result or a rendered error. `action` is `None` only for an error.
pub(crate) fn from_json(
    action: Option<Action>,
    request_id: &str,
    mut response: RawResponse,
) -> RawResponse {
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let name = action.map_or("", Action::name);
    let (root, members) = match code_of(&response) {
        Some(code) => {
            let fault = if response.status().is_server_error() {
                "Receiver"
            } else {
                "Sender"
            };
            let error = json!({"Type": fault, "Code": code, "Message": body["message"]});
            (
                "ErrorResponse".to_owned(),
                vec![
                    ("Error".to_owned(), error),
                    ("RequestId".to_owned(), request_id.into()),
                ],
            )
        }
        None => {
            let result = action
                .is_some_and(has_result)
                .then(|| (format!("{name}Result"), body));
            let metadata = (
                "ResponseMetadata".to_owned(),
                json!({"RequestId": request_id}),
            );
            (
                format!("{name}Response"),
                result.into_iter().chain([metadata]).collect(),
            )
        }
    };
    let namespace = match action {
        Some(Action::GetCallerIdentity) => STS_NAMESPACE,
        _ => SQS_NAMESPACE,
    };
    let mut writer = Writer::new(Vec::with_capacity(
        response.body().len() + escape_bytes(response.body()) + 1_024,
    ));
    // Writing to a vector cannot fail.
    let _ = writer.write_event(Event::Decl(BytesDecl::new("1.0", Some("UTF-8"), None)));
    let _ = (writer
        .create_element(root)
        .with_attribute(("xmlns", namespace)))
    .write_inner_content(|writer| {
        members
            .iter()
            .try_for_each(|(element, value)| write_element(writer, name, element, value))
    });
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/xml; charset=utf-8"),
    );
    // A GET request can receive a message, so no proxy may answer it from a cache.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.map(|json| {
        Bytes::from_owner(XmlBody {
            xml: writer.into_inner(),
            _json: json,
        })
    })
}

/// Returns whether the action's response has a result element. SDKs require that element even if it
/// is empty.
fn has_result(action: Action) -> bool {
    !matches!(
        action,
        Action::AddPermission
            | Action::ChangeMessageVisibility
            | Action::DeleteMessage
            | Action::DeleteQueue
            | Action::PurgeQueue
            | Action::RemovePermission
            | Action::SetQueueAttributes
            | Action::TagQueue
            | Action::UntagQueue
    )
}

fn write_element(
    writer: &mut Writer<Vec<u8>>,
    action: &str,
    name: &str,
    value: &Value,
) -> io::Result<()> {
    match value {
        Value::Object(members) => {
            let write_members = |writer: &mut _| {
                members
                    .iter()
                    .try_for_each(|(name, value)| write_member(writer, action, name, value))
            };
            writer
                .create_element(name)
                .write_inner_content(write_members)
                .map(drop)
        }
        Value::String(text) => write_text(writer, name, text),
        other => write_text(writer, name, &other.to_string()),
    }
}

/// Writes a member of a structure. A list or map has no element of its own, but one for each of its
/// items. The keys of a map come from users, so they are written as text and never as names.
fn write_member(
    writer: &mut Writer<Vec<u8>>,
    action: &str,
    name: &str,
    value: &Value,
) -> io::Result<()> {
    match (name, value) {
        (_, Value::Array(items)) => {
            let element = match name {
                "Messages" => "Message".to_owned(),
                "QueueUrls" | "queueUrls" => "QueueUrl".to_owned(),
                "Failed" => "BatchResultErrorEntry".to_owned(),
                _ => format!("{action}ResultEntry"),
            };
            items
                .iter()
                .try_for_each(|item| write_element(writer, action, &element, item))
        }
        ("Attributes" | "MessageAttributes" | "Tags", Value::Object(entries)) => {
            let (element, key_name) = (
                name.trim_end_matches('s'),
                if name == "Tags" { "Key" } else { "Name" },
            );
            entries.iter().try_for_each(|(key, value)| {
                let write_entry = |writer: &mut _| {
                    write_text(writer, key_name, key)?;
                    write_element(writer, action, "Value", value)
                };
                writer
                    .create_element(element)
                    .write_inner_content(write_entry)
                    .map(drop)
            })
        }
        _ => write_element(writer, action, name, value),
    }
}

/// Characters that XML cannot represent are replaced. They occur only in tags and error messages,
/// never in messages.
fn write_text(writer: &mut Writer<Vec<u8>>, name: &str, text: &str) -> io::Result<()> {
    let text = if is_text(text) {
        Cow::Borrowed(text)
    } else {
        text.replace(|character| !is_xml_character(character), "\u{FFFD}")
            .into()
    };
    // Version 2 of the SDK for JavaScript drops text that is only white space, and then rejects the
    // whole response for its checksum. CDATA cannot preserve a carriage return.
    if !text.is_empty() && text.trim().is_empty() && !text.contains('\r') {
        return writer
            .create_element(name)
            .write_cdata_content(BytesCData::new(text))
            .map(drop);
    }
    let text = BytesText::from_escaped(partial_escape(text));
    writer
        .create_element(name)
        .write_text_content(text)
        .map(drop)
}
