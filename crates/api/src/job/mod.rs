//! Derives the name and the arguments of a job from a body in the format of a well-known framework.
//!
//! Bodies are untrusted. The work is linear in their size, and a body that is not understood simply
//! has no name.

mod object;
mod php;
mod prefix;
mod summary;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use memchr::memmem;
use serde_json::value::RawValue;
use trellis_types::is_unprintable;

use object::Object;
pub use prefix::close_prefix;
pub use summary::SUMMARY_BYTES_MAX;

/// The arguments of a larger body are not decoded. It still has its name and its ID.
pub const DECODED_BYTES_MAX: usize = object::TEXT_BYTES_MAX;
/// A longer name is cut.
pub const NAME_BYTES_MAX: usize = 200;
/// Stands for the missing name in groups and filters.
pub const NO_NAME: &str = "(no name)";

/// The fields that name a job in other JSON bodies, in order of preference.
const NAME_FIELDS: [&str; 7] = [
    "displayName",
    "job_class",
    "class",
    "task",
    "actor_name",
    "type",
    "job",
];

/// The JSON fields that hold a job's name and its ID in Laravel, ActiveJob, Sidekiq and Dramatiq.
const ID_FIELDS: [(&str, &str); 4] = [
    ("displayName", "uuid"),
    ("job_class", "job_id"),
    ("class", "jid"),
    ("actor_name", "message_id"),
];

/// Precedes the message in an envelope of Symfony's default serializer. Stamps have other
/// properties called `message`.
const SYMFONY_MESSAGE: &[u8] = b"Envelope\0message\";";

/// An encrypted Laravel job starts with `{"iv":` in base64.
const LARAVEL_ENCRYPTED: &str = "eyJpdiI6";

/// Returns the job's class or task, without control characters.
pub fn name_of(body: &[u8]) -> Option<String> {
    let name = parse(body, Parts::Identity)?
        .name
        .replace(is_unprintable, "?");
    Some(name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned())
}

/// Returns the ID that the job's framework keeps across its retries. A field such as `uuid` counts
/// only in that framework's format, because elsewhere it may identify an order or a user.
pub fn framework_id_of(body: &[u8]) -> Option<String> {
    parse(body, Parts::Identity)?
        .id
        .filter(|id| id.len() <= NAME_BYTES_MAX)
}

/// Whether this is a Laravel job whose `retryUntil` has passed at `unix_ms`. A worker fails such a
/// job without running it. As in Laravel, a deadline of 100 s has passed at 101 s, and 0 is none.
pub fn is_past_deadline(body: &[u8], unix_ms: u64) -> bool {
    deadline_of(body).is_some_and(|seconds| seconds != 0.0 && seconds < (unix_ms / 1_000) as f64)
}

fn deadline_of(body: &[u8]) -> Option<f64> {
    // Most jobs have none, and need not be parsed. Laravel then writes `"retryUntil":null`.
    const FIELD: &[u8] = b"\"retryUntil\"";
    memmem::find_iter(body, FIELD).find(|at| !body[at + FIELD.len()..].starts_with(b":null"))?;
    let job = Object::parse(body)?;
    job.get("displayName")?;
    // Laravel stores whatever the job returns, and PHP compares a numeric string as a number.
    job.get("retryUntil")?.get().trim_matches('"').parse().ok()
}

/// Returns the job's arguments as JSON, if the format has a place for them and they can be decoded.
/// They are for display, so half of a surrogate pair is replaced without notice.
pub fn arguments_of(body: &[u8]) -> Option<Box<RawValue>> {
    let arguments = encoded_arguments(body)?.decode()?;
    Some(crate::embedding::embed(arguments.get().as_bytes())?.json)
}

/// Returns a job's arguments as one human-readable line, without the properties that the framework
/// adds.
pub fn arguments_summary_of(body: &[u8]) -> Option<String> {
    summarize(body, SUMMARY_BYTES_MAX)
}

/// As [`arguments_summary_of`], but it includes the arguments for which a list has no room.
pub(crate) fn long_summary_of(body: &[u8]) -> Option<String> {
    summarize(body, DECODED_BYTES_MAX)
}

fn summarize(body: &[u8], bytes_max: usize) -> Option<String> {
    let arguments = encoded_arguments(body)?;
    if matches!(&arguments, Arguments::Laravel(command) if command.starts_with(LARAVEL_ENCRYPTED)) {
        return Some("(encrypted)".to_owned());
    }
    let is_laravel = matches!(arguments, Arguments::Laravel(_));
    let line = summary::summarize(&arguments.decode()?, is_laravel, bytes_max);
    Some(line.replace(is_unprintable, " "))
}

fn encoded_arguments(body: &[u8]) -> Option<Arguments> {
    if body.len() > DECODED_BYTES_MAX {
        return None;
    }
    parse(body, Parts::All)?.arguments
}

/// Whether a user's input `typed` refers to the job name `name`.
///
/// A PHP class also matches without its namespace, or without the backslashes that a shell removes:
/// `Mail` and `AppJobsMail` both match `App\Jobs\Mail`. Only a backslash separates a namespace,
/// because names such as `created` and `order.created` often belong to different jobs.
pub fn is_name_for(typed: &str, name: &str) -> bool {
    let is_suffix = name
        .strip_suffix(typed)
        .is_some_and(|namespace| namespace.is_empty() || namespace.ends_with('\\'));
    is_suffix || name.bytes().filter(|byte| *byte != b'\\').eq(typed.bytes())
}

/// The parts of a [`Job`] that a caller needs.
#[derive(Clone, Copy, PartialEq)]
enum Parts {
    /// The name and the ID. The arguments, which may have many megabytes, need not be copied.
    Identity,
    All,
}

struct Job {
    name: String,
    id: Option<String>,
    arguments: Option<Arguments>,
}

/// Arguments in their encoding, which a list need not decode.
enum Arguments {
    Json(String),
    Php(Vec<u8>),
    Laravel(String),
    Base64(String),
}

impl Arguments {
    fn decode(self) -> Option<Box<RawValue>> {
        let json = match self {
            Self::Json(text) => text,
            Self::Php(serialized) => php::to_json(&serialized)?,
            Self::Laravel(serialized) => php::to_json(serialized.as_bytes())?,
            Self::Base64(text) => String::from_utf8(STANDARD.decode(text).ok()?).ok()?,
        };
        RawValue::from_string(json).ok()
    }
}

fn parse(body: &[u8], parts: Parts) -> Option<Job> {
    match body.trim_ascii() {
        json @ [b'{', ..] => parse_json(json, parts),
        // Yii's default serializer.
        serialized @ [b'O', b':', ..] => parse_php(serialized, parts),
        // Celery and Dramatiq encode their JSON for SQS.
        encoded @ [b'e', b'y', ..] => parse_json(&STANDARD.decode(encoded).ok()?, parts),
        _ => None,
    }
}

fn parse_php(serialized: &[u8], parts: Parts) -> Option<Job> {
    Some(Job {
        name: php::class_of(serialized)?,
        id: None,
        arguments: match parts {
            Parts::Identity => None,
            Parts::All => Some(Arguments::Php(serialized.to_vec())),
        },
    })
}

fn parse_json(json: &[u8], parts: Parts) -> Option<Job> {
    let object = Object::parse(json)?;
    parse_envelope(&object, parts)
        .or_else(|| parse_active_job(&object, parts))
        .or_else(|| parse_fields(&object, parts))
}

/// Parses the `headers` and `body` of Celery and Symfony.
fn parse_envelope(envelope: &Object<'_>, parts: Parts) -> Option<Job> {
    let body = envelope.text("body")?;
    let header = |name| envelope.object("headers")?.text(name);
    let (name, arguments) = match (header("task"), header("type")) {
        (Some(task), _) => (task, Arguments::Base64(body)),
        (None, Some(class)) => (class, Arguments::Json(body)),
        (None, None) => {
            // Symfony's default serializer uses base64 for an envelope that is not UTF-8. A long
            // one has been cut, possibly within a group of four characters.
            let decoded = STANDARD.decode(&body.as_bytes()[..body.len() / 4 * 4]);
            let escaped = decoded.unwrap_or_else(|_| body.into_bytes());
            let serialized = php::strip_slashes(&escaped);
            let start = memmem::find(&serialized, SYMFONY_MESSAGE)? + SYMFONY_MESSAGE.len();
            return parse_php(&serialized[start..], parts);
        }
    };
    let arguments = Some(arguments);
    let id = header("task").and_then(|_| header("id"));
    Some(Job {
        name,
        id,
        arguments,
    })
}

/// Parses a job of ActiveJob within the wrapper class of its adapter.
fn parse_active_job(wrapper: &Object<'_>, parts: Parts) -> Option<Job> {
    let [job]: [&RawValue; 1] = serde_json::from_str(wrapper.get("args")?.get()).ok()?;
    let job = Object::parse(job.get().as_bytes())?;
    job.text("job_class")
        .and_then(|_| parse_fields(&job, parts))
}

fn parse_fields(job: &Object<'_>, parts: Parts) -> Option<Job> {
    let name = NAME_FIELDS.iter().find_map(|field| job.text(field))?;
    let arguments = match parts {
        Parts::Identity => None,
        Parts::All => arguments_in(job),
    };
    let id = ID_FIELDS
        .iter()
        .find_map(|(name, id)| job.get(name).and_then(|_| job.text(id)));
    Some(Job {
        name,
        id,
        arguments,
    })
}

fn arguments_in(job: &Object<'_>) -> Option<Arguments> {
    // Laravel serializes the job's object.
    let command = job.object("data").and_then(|data| data.text("command"));
    match command {
        Some(command) if job.get("displayName").is_some() => Some(Arguments::Laravel(command)),
        _ => ["arguments", "args", "data"]
            .iter()
            .find_map(|field| job.get(field))
            .map(|json| Arguments::Json(json.get().to_owned())),
    }
}
