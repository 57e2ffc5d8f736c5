//! Shortens a job's arguments to one line, as in `order: Order#7, notify: true`.

use std::fmt;

use serde::{
    Deserializer as _,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::php;

/// The maximum length of a summary. A longer one is truncated, and ends with an ellipsis.
pub const SUMMARY_BYTES_MAX: usize = 200;
/// The deepest nesting that a summary shows. Each level of nesting parses its JSON text again, so
/// this also limits the work.
const DEPTH_MAX: usize = 6;

/// The properties that Laravel's traits and wrappers add to a job.
const LARAVEL_PROPERTIES: [&str; 18] = [
    "afterCommit",
    "backoff",
    "chainCatchCallbacks",
    "chainConnection",
    "chainQueue",
    "chained",
    "connection",
    "delay",
    "deleteWhenMissingModels",
    "escapeWhenCastingToString",
    "failOnTimeout",
    "maxExceptions",
    "middleware",
    "queue",
    "shouldBeEncrypted",
    "shouldBeUnique",
    "shouldBeUniqueUntilProcessing",
    "tries",
];
/// The class that Laravel puts in place of an Eloquent model when it serializes a job.
const LARAVEL_MODEL: &str = r"Illuminate\Contracts\Database\ModelIdentifier";
/// The class in which Laravel wraps a queued event listener. The listener's own class is already
/// shown as the job's name.
const LARAVEL_LISTENER: &str = r"Illuminate\Events\CallQueuedListener";
/// The class of a job that is a closure.
const LARAVEL_CLOSURE_JOB: &str = r"Illuminate\Queue\CallQueuedClosure";

/// Returns the summary of `arguments`, which is empty for a job without arguments.
pub(super) fn summarize(arguments: &RawValue, is_laravel: bool, bytes_max: usize) -> String {
    let mut summary = Summary {
        text: String::new(),
        is_laravel,
        bytes_max,
    };
    summary.write(arguments, 0);
    let mut text = summary.text;
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max - '…'.len_utf8()));
        text.push('…');
    }
    text
}

struct Summary {
    text: String,
    is_laravel: bool,
    bytes_max: usize,
}

impl Summary {
    fn write(&mut self, value: &RawValue, depth: usize) {
        let json = value.get();
        match json.as_bytes().first() {
            Some(b'{' | b'[') if depth > DEPTH_MAX => self.text.push('…'),
            Some(b'{') => self.write_object(json, depth),
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
                self.write_items(
                    ['[', ']'],
                    items.into_iter().map(|item| (None, item)),
                    depth,
                );
            }
            _ => match text_of(value) {
                Some(text) => self.text.extend(["\"", &text, "\""]),
                None => self.text.push_str(json),
            },
        }
    }

    fn write_object(&mut self, json: &str, depth: usize) {
        let fields = fields_of(json);
        let field = |wanted: &str| {
            fields
                .iter()
                .find_map(|(name, value)| (name == wanted).then_some(*value))
        };
        let class = field("__class").and_then(text_of);
        if class.as_deref() == Some(LARAVEL_MODEL)
            && let Some((model, id)) = field("class").and_then(text_of).zip(field("id"))
        {
            self.text
                .extend([model.rsplit('\\').next().unwrap_or_default(), "#"]);
            return self.write(id, depth + 1);
        }
        // The job's name already says where the closure's code is.
        if depth == 0
            && class.as_deref() == Some(LARAVEL_CLOSURE_JOB)
            && let Some(variables) = field("closure").and_then(captured_variables)
        {
            let fields = fields_of(variables.get());
            let items = fields
                .iter()
                .map(|(name, value)| (Some(name.as_str()), *value));
            return self.write_items(['{', '}'], items, depth);
        }
        let is_listener = depth == 0 && class.as_deref() == Some(LARAVEL_LISTENER);
        let is_laravel_object = self.is_laravel && class.is_some();
        let shown = fields.iter().filter(|(name, value)| {
            let is_unset = matches!(value.get(), "null" | "[]" | "\"\"");
            let is_boilerplate = is_unset
                || LARAVEL_PROPERTIES.contains(&name.as_str())
                || (is_listener && name != "data");
            name != "__class" && !(is_laravel_object && is_boilerplate)
        });
        self.write_items(
            ['{', '}'],
            shown.map(|(name, value)| (Some(name.as_str()), *value)),
            depth,
        );
    }

    fn write_items<'a>(
        &mut self,
        [open, close]: [char; 2],
        items: impl Iterator<Item = (Option<&'a str>, &'a RawValue)>,
        depth: usize,
    ) {
        let is_nested = depth > 0;
        self.text.extend(is_nested.then_some(open));
        for (index, (name, value)) in items.enumerate() {
            if self.text.len() > self.bytes_max {
                return;
            }
            self.text.extend((index > 0).then_some(", "));
            self.text
                .extend(name.into_iter().flat_map(|name| [name, ": "]));
            self.write(value, depth + 1);
        }
        self.text.extend(is_nested.then_some(close));
    }
}

/// Returns the variables that a `SerializableClosure` uses. If the application has a key, the
/// closure is serialized once more and signed.
fn captured_variables(closure: &RawValue) -> Option<Box<RawValue>> {
    let serializer = field_of(closure.get(), "serializable")?.get();
    let native = match field_of(serializer, "serializable") {
        Some(signed) => php::to_json(text_of(signed)?.as_bytes())?,
        None => serializer.to_owned(),
    };
    field_of(&native, "use").map(ToOwned::to_owned)
}

/// Returns no fields if `json` is not an object.
fn fields_of(json: &str) -> Vec<(String, &RawValue)> {
    let fields = serde_json::Deserializer::from_str(json).deserialize_map(OrderedFields);
    fields.unwrap_or_default()
}

fn field_of<'a>(json: &'a str, wanted: &str) -> Option<&'a RawValue> {
    let (_, value) = fields_of(json)
        .into_iter()
        .find(|(name, _)| name == wanted)?;
    Some(value)
}

fn text_of(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

/// Reads the fields of an object in their order, because the first arguments usually matter most.
struct OrderedFields;

impl<'de> Visitor<'de> for OrderedFields {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
