//! The parts of the OpenAPI document that do not follow from the request and response types.

#![expect(dead_code, reason = "these types are never constructed")]

use serde_json::{Value, json};
use trellis_types::limits;
use utoipa::{IntoParams, IntoResponses};

use crate::{
    error::ProblemBody,
    messages::{DeathReason, MessageState},
    operation::Route,
    patch::Setting as _,
    settings::ChangedSettings,
};

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct QueuePath {
    /// The queue's name, percent-encoded.
    #[param(
        min_length = 1,
        max_length = 200,
        pattern = "^[A-Za-z0-9+/;.$_()][A-Za-z0-9+/;.$_()-]*$"
    )]
    queue: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct MessagePath {
    /// The message ID, its beanstalkd job ID, or its SQS message ID.
    #[param(
        pattern = "^((msg_)?[0-9]{1,19}|[0-9a-f]{8}-[0-9a-f]{4}(-8[0-9a-f]{3}){2}-[0-9a-f]{12})$"
    )]
    id: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct TokenPath {
    /// The token ID: the part between `trl_` and the secret.
    #[param(pattern = "^[0-9a-f]{12}$")]
    id: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct SchedulePath {
    /// The schedule's name, percent-encoded.
    #[param(min_length = 1, max_length = 191, pattern = "^[A-Za-z0-9+/;.$_()-]+$")]
    schedule: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct IdempotencyKey {
    /// A request that is retried with the same key within 10 minutes takes effect once, on any
    /// node.
    #[param(
        rename = "Idempotency-Key",
        min_length = 1,
        max_length = 255,
        pattern = "^[!-~]+$",
        required = false
    )]
    key: String,
}

/// The request failed. `code` identifies the error, and `type` links to its documentation.
#[derive(IntoResponses)]
#[response(status = "default", content_type = "application/problem+json")]
pub(crate) struct Failure(ProblemBody);

/// Describes the state in [`crate::search::MessageQuery`].
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct StateParam {
    /// The state of the messages. Default: `ready`.
    #[param(value_type = MessageState, required = false, inline)]
    state: MessageState,
}

/// Describes the rest of [`crate::search::MessageQuery`].
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct MessageParams {
    /// Only messages with this key.
    #[param(required = false)]
    key: String,
    /// Only jobs with this name, as listed by `…/names`.
    #[param(required = false, min_length = 1, max_length = 200)]
    name: String,
    /// Only messages whose body contains this text, with the same case. In a JSON body, escapes
    /// such as `\u00fc` also match the characters that they stand for. A job also matches by its
    /// name and its arguments as lists show them, such as `User#3`.
    #[param(required = false, min_length = 1, max_length = 1_000)]
    text: String,
    /// Only dead letters with this reason.
    #[param(value_type = DeathReason, required = false, inline)]
    reason: DeathReason,
    /// Only messages whose last error contains this text.
    #[param(required = false, min_length = 1, max_length = 200)]
    error: String,
    /// Only messages whose last error has this cause, as listed by `…/causes`.
    #[param(required = false, min_length = 1, max_length = 200)]
    cause: String,
    /// Only messages sent at least this many seconds ago.
    #[param(required = false, maximum = 315_360_000)]
    older_s: u64,
    /// Omits the dead letters that the queue holds for other queues whose names start with this
    /// prefix, if those queues list them. With it, a pass over all queues that have the prefix
    /// finds each dead letter once.
    #[param(required = false)]
    except_sources: String,
    /// Maximum number of results. Default: 100.
    #[param(required = false, minimum = 1, maximum = 100)]
    limit: u32,
}

/// The cursor of a list of messages.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct MessagePage {
    /// The `next` value of the previous page.
    #[param(required = false, pattern = "^[01]-[01](-[0-9]{1,19}){4}$")]
    cursor: String,
}

/// Describes what [`crate::history::SearchQuery`] adds to a list.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SearchParams {
    /// Only the message with this ID.
    #[param(required = false, pattern = "^(msg_)?[0-9]{1,19}$")]
    id: String,
    /// Only the messages with these IDs, instead of `id`. Separate up to 100 with commas.
    #[param(
        required = false,
        pattern = "^(msg_)?[0-9]{1,19}(,(msg_)?[0-9]{1,19}){0,99}$"
    )]
    ids: String,
    /// Only messages whose bodies contain one of these UUIDs. Separate up to 100 with commas.
    #[param(
        required = false,
        pattern = "^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){4}[0-9a-fA-F]{8}(,[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){4}[0-9a-fA-F]{8}){0,99}$"
    )]
    uuids: String,
    /// Only messages in this state, or finished ones with this outcome. Default: all.
    #[param(
        required = false,
        pattern = "^(ready|delayed|in_flight|dead|finished|done|failed|dropped|expired|deleted|moved)$"
    )]
    state: String,
    /// Only messages that finished at or after this time. For the others, the time of sending
    /// counts.
    #[param(required = false, format = DateTime)]
    since: String,
    /// As `since`, but before this time.
    #[param(required = false, format = DateTime)]
    until: String,
    /// Only copies that were resent from history.
    #[param(required = false, pattern = "^true$")]
    resent: String,
    /// Leave out the failed jobs that have been retried, dismissed or superseded.
    #[param(required = false, pattern = "^true$")]
    unresolved: String,
    /// The `next` value of the previous page.
    #[param(
        required = false,
        pattern = "^([0-3]-[01]-[01](-[0-9]{1,19}){4}|h(-([0-9]{1,19}|18446744073709551615)){3})$"
    )]
    cursor: String,
}

/// Describes [`crate::workers::WORKER_NAME`].
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct WorkerName {
    /// A name for this worker in lists of workers and in history. The first 64 bytes are stored.
    #[param(rename = "Trellis-Worker", required = false)]
    name: String,
}

/// Adds what utoipa cannot derive, and rewrites what client generators misread.
pub(crate) fn complete_document<'a>(
    mut document: Value,
    routes: impl Iterator<Item = &'a Route>,
) -> Value {
    document["components"]["securitySchemes"] = json!({"bearer": {"type": "http", "scheme": "bearer", "description": "A token from `trellis token create`"}});
    // The empty alternative makes the token optional, for a port that requires none.
    document["security"] = json!([{"bearer": []}, {}]);
    for route in routes {
        let operation = &mut document["paths"][route.path][route.method.as_str().to_lowercase()];
        if route.is_conditional
            && let Some(Value::Array(parameters)) = operation.get_mut("parameters")
        {
            parameters.extend(precondition_headers());
        }
        // An optional body may be omitted or `null`. utoipa describes that with `oneOf`, on which
        // client generators fail, as they do on a nullable component. They ignore a `type` next to
        // a `$ref`, so that form is used instead. The component's own `type` is removed because it
        // would exclude `null`.
        if let Some(schema) = operation.pointer_mut("/requestBody/content/application~1json/schema")
            && let Some(Value::Array(alternatives)) = schema.get("oneOf")
            && let Some(object) = alternatives
                .iter()
                .find(|alternative| alternative.get("$ref").is_some())
        {
            let reference = object["$ref"].as_str().unwrap_or_default().to_owned();
            *schema = json!({"$ref": reference, "type": ["object", "null"]});
            if let Some(Value::Object(component)) =
                document.pointer_mut(reference.trim_start_matches('#'))
            {
                component.remove("type");
            }
        }
    }
    add_constraints(&mut document["components"]["schemas"]);
    widen_integers(&mut document);
    document
}

/// Adds the schema rules that utoipa cannot derive. Rules between fields use `if`, because client
/// generators would turn `anyOf` into separate types.
fn add_constraints(schemas: &mut Value) {
    let message = &mut schemas["NewMessage"];
    message["if"] = json!({"required": ["body_base64"]});
    message["else"] = json!({"required": ["body"]});

    let consumer = &mut schemas["NewConsumer"];
    consumer["if"] = json!({"properties": {"kind": {"const": "url"}}});
    consumer["then"] = json!({"required": ["url"], "properties": {"url": {"type": "string"}}});
    let headers = &mut consumer["properties"]["headers"];
    headers["type"] = json!(["object", "null"]);
    headers["maxProperties"] = json!(16);
    headers["propertyNames"] =
        json!({"type": "string", "pattern": "^[!#$%&'*+.^_`|~0-9A-Za-z-]+$"});
    headers["additionalProperties"] = json!({"type": "string", "pattern": "^[ -~]*$"});

    let pointer = |min_length: usize| {
        json!({
            "type": "string", "pattern": "^(/([^~]|~[01])*)?$",
            "minLength": min_length, "maxLength": limits::POINTER_BYTES_MAX,
        })
    };
    for (schema, field, min_length) in [("FromBody", "key", 1), ("BodyDedup", "id", 0)] {
        let pointers = &mut schemas[schema]["properties"][field];
        pointers["items"] = pointer(min_length);
        pointers["minItems"] = json!(1);
        pointers["maxItems"] = json!(limits::POINTERS_MAX);
    }
    let labels = &mut schemas["FromBody"]["properties"]["labels"];
    labels["maxProperties"] = json!(limits::LABELS_MAX);
    labels["propertyNames"] =
        json!({"type": "string", "minLength": 1, "maxLength": limits::KEY_BYTES_MAX});
    labels["additionalProperties"] = pointer(1);

    ChangedSettings::describe(schemas);
    // `ChangedSettings` is also used as an optional body, so `complete_document` has removed its
    // `type`.
    schemas["ProposedChange"]["properties"]["settings"]["type"] = json!("object");
}

fn precondition_headers() -> [Value; 2] {
    [
        json!({
            "name": "If-Match", "in": "header", "required": false,
            "description": "The `ETag` that the resource must have, or `*` if it must exist.",
            "schema": {"type": "string", "minLength": 1, "pattern": r#"^(\*|(W/)?"?[0-9]{1,18}"?)$"#},
        }),
        json!({
            "name": "If-None-Match", "in": "header", "required": false,
            "description": "`*` if the resource must not exist.",
            "schema": {"type": "string", "enum": ["*"]},
        }),
    ]
}

/// Changes the format `int32` to `int64` unless a `maximum` makes the value fit. utoipa describes
/// `u32` as `int32`, which cannot hold the upper half of its range.
fn widen_integers(value: &mut Value) {
    let fits = value
        .get("maximum")
        .and_then(Value::as_f64)
        .is_some_and(|max| max <= f64::from(i32::MAX));
    if value.get("format").is_some_and(|format| format == "int32") && !fits {
        value["format"] = "int64".into();
    }
    match value {
        Value::Object(fields) => fields.values_mut().for_each(widen_integers),
        Value::Array(items) => items.iter_mut().for_each(widen_integers),
        _ => {}
    }
}
