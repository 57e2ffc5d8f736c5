//! Parsing of project files.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use toml::Table;
use trellis_api::settings::setting_names;

use crate::decode::decode;

/// The key of the consumer among the settings of a queue.
pub(super) const CONSUMER: &str = "consumer";

/// The desired state. Values stay untyped, because reports show them as the file has them.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Project {
    /// The queues, with the settings that the file specifies and their `consumer`.
    pub(super) queues: BTreeMap<String, Map<String, Value>>,
    /// The schedules, with the API's field names.
    pub(super) schedules: BTreeMap<String, Map<String, Value>>,
    /// Keys that have no effect, with the reason.
    pub(super) ignored: BTreeMap<String, &'static str>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct File {
    queues: Section,
    queue: Vec<LegacyProducer>,
    schedules: Vec<Schedule>,
    #[serde(flatten)]
    others: Table,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Section {
    producers: Vec<Producer>,
    consumers: Vec<Consumer>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Producer {
    queue: String,
    binding: Option<String>,
}

/// A producer in the older `[[queue]]` form.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct Older")]
struct LegacyProducer {
    name: String,
    binding: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Schedule {
    name: String,
    #[serde(flatten)]
    fields: Table,
}

#[derive(Debug, Deserialize)]
struct Consumer {
    queue: String,
    kind: Option<String>,
    url: Option<String>,
    outage_grace_s: Option<u32>,
    #[serde(flatten)]
    settings: Table,
}

const BINDING: &str = "programs refer to queues by name";
const BATCHES: &str = "workers set it when they connect to /v1/work";
const OTHER_TOOL: &str = "it is not a Trellis setting";

impl Project {
    /// Parses a file. Syntax errors include the line number.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, String> {
        let text = decode(bytes)?;
        let file = toml::from_str::<File>(&text).map_err(|error| {
            let begin = error.span().map_or(0, |span| span.start);
            let line = text
                .get(..begin)
                .map_or(1, |before| before.matches('\n').count() + 1);
            if text
                .lines()
                .nth(line - 1)
                .is_some_and(|text| text.contains('\u{a0}'))
            {
                return format!(
                    "line {line} (which contains a no-break space): {}",
                    error.message().replace('\n', " ")
                );
            }
            format!("line {line}: {}", error.message().replace('\n', " "))
        })?;
        let mut project = Self::default();
        for name in file.others.keys() {
            project.ignored.insert(name.clone(), OTHER_TOOL);
        }
        let producers = file.queues.producers.into_iter();
        let producers = producers.map(|producer| (producer.queue, producer.binding));
        let legacy = file.queue.into_iter();
        for (queue, binding) in producers.chain(legacy.map(|legacy| (legacy.name, legacy.binding)))
        {
            project.queues.entry(queue).or_default();
            if binding.is_some() {
                project.ignored.insert("binding".to_owned(), BINDING);
            }
        }
        let mut consumed = Vec::new();
        for consumer in file.queues.consumers {
            if consumed.contains(&consumer.queue) {
                return Err(format!("the queue {:?} has two consumers", consumer.queue));
            }
            let settings = project.settings(&consumer)?;
            project
                .queues
                .entry(consumer.queue.clone())
                .or_default()
                .extend(settings);
            consumed.push(consumer.queue);
        }
        for schedule in file.schedules {
            let (name, fields) = (schedule.name, json_object(&schedule.fields));
            if name.is_empty() {
                return Err("a schedule has an empty name".to_owned());
            }
            if project.schedules.insert(name.clone(), fields).is_some() {
                return Err(format!("duplicate schedule {name:?}"));
            }
        }
        Ok(project)
    }

    /// The `dead_letter_queue` that the file sets for each queue. Includes the queues that it mentions only there.
    pub(super) fn dead_letter_targets(&self) -> BTreeMap<String, Option<Option<String>>> {
        let mut targets = BTreeMap::new();
        for (name, settings) in &self.queues {
            let target = settings
                .get("dead_letter_queue")
                .map(|value| value.as_str().map(str::to_owned));
            if let Some(Some(target)) = &target {
                targets.entry(target.clone()).or_default();
            }
            targets.insert(name.clone(), target);
        }
        targets
    }

    fn settings(&mut self, consumer: &Consumer) -> Result<Map<String, Value>, String> {
        let mut settings = Map::new();
        let kind = match (&consumer.kind, &consumer.url) {
            (Some(kind), _) => Some(kind.as_str()),
            (None, url) => url.as_ref().map(|_| "url"),
        };
        if consumer.outage_grace_s.is_some() && consumer.url.is_none() {
            return Err(format!(
                "the consumer of {:?} has outage_grace_s, which requires url",
                consumer.queue
            ));
        }
        if let Some(kind) = kind {
            let mut fields = json!({ "kind": kind });
            if let Some(url) = &consumer.url {
                fields["url"] = url.as_str().into();
            }
            if let Some(grace) = consumer.outage_grace_s {
                fields["outage_grace_s"] = grace.into();
            }
            settings.insert(CONSUMER.to_owned(), fields);
        }
        let names = setting_names();
        for (name, value) in &consumer.settings {
            if matches!(name.as_str(), "max_batch_size" | "max_batch_wait_ms") {
                self.ignored.insert(name.clone(), BATCHES);
                continue;
            }
            if !names.contains(name) {
                let (queue, known) = (&consumer.queue, names.join(", "));
                return Err(format!(
                    "unknown key {name:?} in the consumer of {queue:?}; expected one of queue, kind, url, \
                     outage_grace_s, max_batch_size, max_batch_wait_ms, {known}"
                ));
            }
            let value = match value.as_str() {
                // TOML has no null.
                Some("unlimited" | "") => Value::Null,
                _ => json(value),
            };
            settings.insert(name.clone(), value);
        }
        Ok(settings)
    }
}

/// Converts TOML to JSON; datetimes become strings.
fn json(value: &toml::Value) -> Value {
    match value {
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(parts) => parts.iter().map(json).collect(),
        toml::Value::Table(table) => json_object(table).into(),
        plain => json!(plain),
    }
}

fn json_object(table: &Table) -> Map<String, Value> {
    table
        .iter()
        .map(|(name, value)| (name.clone(), json(value)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
name = "shop"

[[queues.producers]]
binding = "EMAILS"
queue = "emails"

[[queues.consumers]]
queue = "emails"
max_batch_size = 10
max_retries = 5
retention_s = "unlimited"
dead_letter_queue = "größe"

[[queue]]
binding = "OLD"
name = "orders"

[[schedules]]
name = "report"
at = 2027-01-04T09:00:00+01:00
queue = "orders"
body = { kind = "daily" }
"#;

    #[test]
    fn parses_both_producer_forms_and_reports_ignored_keys() {
        let project = Project::read(TEXT.as_bytes()).expect("a project");
        let settings = json!({"max_retries": 5, "retention_s": null, "dead_letter_queue": "größe"});
        assert_eq!(
            json!(project.queues),
            json!({"emails": settings, "orders": {}})
        );
        let report = json!({"at": "2027-01-04T09:00:00+01:00", "queue": "orders", "body": {"kind": "daily"}});
        assert_eq!(json!(project.schedules), json!({ "report": report }));
        let ignored: Vec<_> = project.ignored.keys().collect();
        assert_eq!(ignored, ["binding", "max_batch_size", "name"]);
    }

    #[test]
    fn accepts_common_encodings_and_line_endings() {
        let expected = Project::read(TEXT.as_bytes());
        let windows = TEXT.replace('\n', "\r\n");
        let utf16 = |mark: [u8; 2], bytes: fn(u16) -> [u8; 2]| {
            let units = windows.encode_utf16().flat_map(bytes);
            mark.into_iter().chain(units).collect::<Vec<u8>>()
        };
        for saved in [
            windows.clone().into_bytes(),
            [b"\xef\xbb\xbf", windows.as_bytes()].concat(),
            utf16([0xff, 0xfe], u16::to_le_bytes),
            utf16([0xfe, 0xff], u16::to_be_bytes),
        ] {
            assert_eq!(Project::read(&saved), expected);
        }
        let invalid = |bytes: &[u8]| Project::read(bytes).expect_err("no text");
        assert!(invalid(b"a\0=\0").contains("UTF-16 without a byte order mark"));
        assert!(invalid(b"\xff\xfea\0=").contains("invalid UTF-16"));
        assert!(invalid(b"a = 1\nb = \"\xfc\"").starts_with("line 2: invalid UTF-8"));
    }

    #[test]
    fn errors_name_their_location() {
        let invalid = |text: &str| Project::read(text.as_bytes()).expect_err(text);
        assert!(invalid("a = 1\nb = ").starts_with("line 2: "));
        let found = invalid("[[queues.producer]]\nqueue = \"a\"");
        assert!(found.contains("unknown field `producer`"), "{found}");
        let found = invalid("[[queues.consumers]]\nqueue = \"a\"\nretries = 1");
        assert!(
            found.contains("unknown key \"retries\" in the consumer of \"a\"; expected"),
            "{found}"
        );
        assert!(invalid("a =\u{a0}1").contains("no-break space"));
        assert!(invalid("[[schedules]]\nname = ''").contains("empty name"));
        let twice = "[[queues.consumers]]\nqueue = \"a\"\n".repeat(2);
        assert_eq!(invalid(&twice), "the queue \"a\" has two consumers");
        assert!(invalid("[[queues.consumers]]\nmax_retries = 1").contains("missing field `queue`"));
    }
}
