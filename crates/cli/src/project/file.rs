//! The structure of a project file.

use std::{collections::BTreeMap, io::Read};

use serde_json::{Map, json};
use toml::de::{DeTable, DeValue};
use trellis_api::{
    fields::parse_queue,
    schedules::{NewSchedule, schedule_queue_name},
};
use trellis_limits::text;

use super::{
    consumer,
    source::{Entry, Source},
};
use crate::{
    exit::{Exit, Failure},
    preflight::parse_body,
    sqs_attributes::{self, SQS},
};

/// The desired state, with the API's field names.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Project {
    /// The queues, with the settings that the file specifies and their `consumer`.
    pub(super) queues: BTreeMap<String, Entry>,
    pub(super) schedules: BTreeMap<String, Entry>,
    /// Keys that have no effect, with the reason.
    pub(super) ignored: BTreeMap<String, &'static str>,
    /// Probable mistakes, each with its position in the file.
    pub(super) warnings: Vec<String>,
}

const SET_BY_WORKERS: &str = "workers set it when they connect to /v1/work";
const LOCAL_ONLY: &str = "it is an option of `wrangler dev`";

/// Keys of wrangler.toml that have no equivalent among a queue's settings, each with the reason to
/// print.
const PRODUCER_IGNORED: &[(&str, &str)] = &[
    ("binding", "programs refer to queues by name"),
    (
        "delivery_delay",
        "a queue has no default delay; set delay_s when sending",
    ),
    ("remote", LOCAL_ONLY),
    ("experimental_remote", LOCAL_ONLY),
];
const CONSUMER_IGNORED: &[(&str, &str)] = &[
    ("max_batch_size", SET_BY_WORKERS),
    ("max_batch_timeout", SET_BY_WORKERS),
    ("max_batch_wait_ms", SET_BY_WORKERS),
    (
        "max_concurrency",
        "it counts batches; use concurrency to limit the messages in flight",
    ),
];

const SCHEDULE_KEYS: &[&str] = &[
    "name", "cron", "zone", "at", "queue", "url", "body", "priority", "missed", "paused",
];

impl Project {
    /// Parses a file, or its table `[env.NAME]`, and validates all that can be checked without a
    /// cluster.
    pub(super) fn read(
        path: &str,
        input: impl Read,
        environment: Option<&str>,
    ) -> Result<Self, Failure> {
        let invalid = |reason: String| Failure::new(Exit::Usage, format!("{path}: {reason}"));
        let text = text::read(input).map_err(|error| invalid(error.to_string()))?;
        let source = Source::new(path, &text);
        let root = source.parse()?;
        // As in wrangler.toml, an environment inherits no queues.
        let table = match environment {
            Some(name) => {
                let found = root.get("env").and_then(|all| all.get_ref().get(name));
                source.table(
                    name,
                    found.ok_or_else(|| invalid(format!("there is no [env.{name}]")))?,
                )?
            }
            None => &root,
        };
        let mut project = Self::default();
        project.read_sections(&source, table)?;
        if project.queues.is_empty() && project.schedules.is_empty() {
            project
                .warnings
                .push(format!("{path}: no queues or schedules are declared"));
        }
        Ok(project)
    }

    fn read_sections(&mut self, source: &Source<'_>, table: &DeTable<'_>) -> Result<(), Failure> {
        let (mut producers, mut consumers, mut sqs) = (Vec::new(), Vec::new(), Vec::new());
        for (key, value) in table {
            let name: &str = key.get_ref();
            match name {
                "queue" => producers.push(("queue", "name", source.entries(name, value)?)),
                "queues" => {
                    for (key, value) in source.table(name, value)? {
                        let (producer, name): (_, &str) = ("queues.producers", key.get_ref());
                        match name {
                            "producers" => producers.push((
                                producer,
                                "queue",
                                source.entries(producer, value)?,
                            )),
                            "consumers" => consumers = source.entries("queues.consumers", value)?,
                            "sqs" => sqs = source.entries("queues.sqs", value)?,
                            _ => {
                                let hint = placement_hint(name, value.get_ref());
                                let hint = hint
                                    .as_deref()
                                    .unwrap_or("expected producers, consumers or sqs");
                                let reason = format!("unknown key {name:?} in [queues]; {hint}");
                                return Err(source.invalid(key.span().start, reason));
                            }
                        }
                    }
                }
                "schedules" => {
                    for entry in source.entries(name, value)? {
                        self.add_schedule(entry)?;
                    }
                }
                _ => self.ignore_section(name, value.get_ref(), &source.position(key.span().start)),
            }
        }
        for entry in consumers {
            self.add_consumer(entry)?;
        }
        for entry in sqs {
            self.add_sqs_queue(entry)?;
        }
        for (section, key, entries) in producers {
            for mut entry in entries {
                self.ignore_keys(&mut entry, PRODUCER_IGNORED);
                entry.check_keys(section, &[key])?;
                let name = take_queue_name(&mut entry, key)?;
                self.queues.entry(name).or_insert(entry);
            }
        }
        Ok(())
    }

    /// Records an unknown section as ignored, and warns if it looks misspelled or misplaced. It is
    /// not an error, because other tools may share the file.
    fn ignore_section(&mut self, name: &str, value: &DeValue<'_>, position: &str) {
        if let Some(hint) = placement_hint(name, value) {
            self.ignored.insert(
                name.to_owned(),
                "it is outside the table that it belongs to",
            );
            self.warnings
                .push(format!("{position}: {name} is ignored; {hint}"));
            return;
        }
        let reason = match name {
            "env" => "pass --env NAME to apply [env.NAME] instead of the top level",
            "triggers" => "cron triggers name no queue; declare [[schedules]] instead",
            _ => "it is not a Trellis setting",
        };
        self.ignored.insert(name.to_owned(), reason);
        let intended = match name.to_ascii_lowercase().trim_end_matches('s') {
            "schedule" | "cron" => "schedules",
            "consumer" | "webhook" | "queue" => "queues.consumers",
            "producer" => "queues.producers",
            "sq" => "queues.sqs",
            _ => return,
        };
        self.warnings.push(format!(
            "{position}: {name} is ignored; did you mean [[{intended}]]?"
        ));
    }

    fn ignore_keys(&mut self, entry: &mut Entry, keys: &[(&str, &'static str)]) {
        for &(key, reason) in keys {
            if entry.fields.remove(key).is_some() {
                self.ignored.insert(key.to_owned(), reason);
            }
        }
    }

    fn add_consumer(&mut self, mut entry: Entry) -> Result<(), Failure> {
        let name = take_queue_name(&mut entry, "queue")?;
        if self.queues.contains_key(&name) {
            return Err(entry
                .location
                .invalid("queue", format!("the queue {name:?} has two consumers")));
        }
        self.ignore_keys(&mut entry, CONSUMER_IGNORED);
        consumer::normalize("queues.consumers", &name, &mut entry)?;
        self.queues.insert(name, entry);
        Ok(())
    }

    /// Adds a `[[queues.sqs]]` table. Keys that begin with a capital are SQS attributes; the others
    /// are the same as in `[[queues.consumers]]`.
    fn add_sqs_queue(&mut self, mut entry: Entry) -> Result<(), Failure> {
        let name = take_queue_name(&mut entry, "queue")?;
        if self.queues.contains_key(&name) {
            let reason = format!(
                "the queue {name:?} is declared twice; [[queues.sqs]] takes all its settings"
            );
            return Err(entry.location.invalid("queue", reason));
        }
        let (attributes, others): (Map<_, _>, _) = std::mem::take(&mut entry.fields)
            .into_iter()
            .partition(|(key, _)| key.starts_with(char::is_uppercase));
        entry.fields = others;
        consumer::normalize("queues.sqs", &name, &mut entry)?;
        entry.fields.insert(SQS.to_owned(), json!({}));
        for (key, value) in attributes {
            sqs_attributes::translate(&name, &key, &value)
                .and_then(|translated| sqs_attributes::merge(&mut entry.fields, &key, translated))
                .map_err(|reason| entry.location.invalid(&key, reason))?;
        }
        self.queues.insert(name, entry);
        Ok(())
    }

    /// Whether `name` is the dead-letter queue of an SQS queue.
    pub(super) fn has_sqs_source(&self, name: &str) -> bool {
        let mut queues = self.queues.values().map(|entry| &entry.fields);
        queues.any(|fields| {
            fields.contains_key(SQS) && fields.get("dead_letter_queue") == Some(&json!(name))
        })
    }

    fn add_schedule(&mut self, mut entry: Entry) -> Result<(), Failure> {
        entry.check_keys("schedules", SCHEDULE_KEYS)?;
        let name = entry.take_name("name")?;
        let location = &entry.location;
        schedule_queue_name(&name).map_err(|problem| location.invalid("name", problem.detail()))?;
        if self.schedules.contains_key(&name) {
            return Err(location.invalid("name", format!("duplicate schedule {name:?}")));
        }
        for (key, value) in &entry.fields {
            parse_body::<NewSchedule>(&json!({ key: value }).to_string()).map_err(|error| {
                error.failure.context(format!(
                    "{}: schedule {name}: {key}",
                    location.position(key)
                ))
            })?;
        }
        self.schedules.insert(name, entry);
        Ok(())
    }

    /// Maps each queue to the `dead_letter_queue` that the file sets for it. The result also has
    /// entries for queues that the file names only as a dead-letter queue.
    pub(super) fn dead_letter_targets(&self) -> BTreeMap<String, Option<Option<String>>> {
        let mut targets = BTreeMap::new();
        for (name, entry) in &self.queues {
            let target = entry
                .fields
                .get("dead_letter_queue")
                .map(|value| value.as_str().map(str::to_owned));
            if let Some(Some(target)) = &target {
                targets.entry(target.clone()).or_default();
            }
            targets.insert(name.clone(), target);
        }
        targets
    }
}

/// For a known setting that appears outside any queue or schedule, returns a hint that names the
/// table in which it belongs.
fn placement_hint(name: &str, value: &DeValue<'_>) -> Option<String> {
    let parent = match name {
        "dedup" | "labels" => "queues.consumers.from_body",
        "RedrivePolicy" | "RedriveAllowPolicy" => "queues.sqs",
        "body" => "schedules",
        _ if consumer::is_setting(name) => "queues.consumers",
        _ => return None,
    };
    Some(match value {
        DeValue::Table(_) => format!("did you mean [{parent}.{name}]?"),
        _ => format!("did you mean to set it in {parent}?"),
    })
}

fn take_queue_name(entry: &mut Entry, key: &str) -> Result<String, Failure> {
    let name = entry.take_name(key)?;
    parse_queue(key, &name).map_err(|problem| {
        entry
            .location
            .invalid(key, format!("{key} {name:?}: {}", problem.detail()))
    })?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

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
dead_letter_queue = "failed"

[[queue]]
binding = "OLD"
name = "orders"

[[schedules]]
name = "report"
at = 2027-01-04T09:00:00+01:00
queue = "orders"
body = { kind = "daily" }
"#;

    fn read(bytes: impl AsRef<[u8]>) -> Result<Project, String> {
        Project::read("p.toml", bytes.as_ref(), None).map_err(|failure| failure.message)
    }

    fn fields(entries: &BTreeMap<String, Entry>) -> Value {
        let entries = entries
            .iter()
            .map(|(name, entry)| (name.clone(), json!(entry.fields)));
        Value::Object(entries.collect())
    }

    #[test]
    fn parses_both_producer_forms_and_reports_ignored_keys() {
        let project = read(TEXT).expect("a project");
        let settings =
            json!({"max_retries": 5, "retention_s": null, "dead_letter_queue": "failed"});
        assert_eq!(
            fields(&project.queues),
            json!({"emails": settings, "orders": {}})
        );
        let report = json!({"at": "2027-01-04T09:00:00+01:00", "queue": "orders", "body": {"kind": "daily"}});
        assert_eq!(fields(&project.schedules), json!({ "report": report }));
        let ignored: Vec<_> = project.ignored.keys().collect();
        assert_eq!(ignored, ["binding", "max_batch_size", "name"]);
        assert_eq!(project.warnings, [""; 0]);
    }

    #[test]
    fn an_sqs_queue_accepts_both_attributes_and_settings() {
        let text = "[[queues.sqs]]\nqueue = 'q.fifo'\nVisibilityTimeout = 60\nContentBasedDeduplication = true\n\
            history = '1d'\nRedrivePolicy = { deadLetterTargetArn = 'dead.fifo', maxReceiveCount = 5 }";
        let project = read(text).expect("a project");
        let expected = json!({
            "processing_timeout_s": 60, "history_s": 86_400, "dead_letter_queue": "dead.fifo", "max_retries": 4,
            "sqs": {"zero_visibility": false, "content_dedup": true},
        });
        assert_eq!(fields(&project.queues)["q.fifo"], expected);
        assert!(project.has_sqs_source("dead.fifo"));
        let error = read(format!("{text}\nmax_retries = 1")).expect_err("a contradiction");
        assert!(
            error.contains("line 6: max_retries is set twice"),
            "{error}"
        );
    }

    #[test]
    fn values_take_units() {
        let text = "[[queues.consumers]]\nqueue = 'q'\nretention = '1w'\nretry_delay_s = '1m30s'\n\
            max_bytes = '1KiB'\nrate = '600/min'\nmax_retries = 5.0\nper_key = { concurrency = 'unlimited' }";
        let expected = json!({
            "retention_s": 604_800, "retry_delay_s": 90, "max_bytes": 1_024, "max_retries": 5,
            "rate": {"starts": 600, "per_s": 60, "burst": 2}, "per_key": {"concurrency": null},
        });
        assert_eq!(
            fields(&read(text).expect("a project").queues)["q"],
            expected
        );
    }

    #[test]
    fn a_body_rule_is_complete_and_a_key_rate_has_its_defaults() {
        let text = "[[queues.consumers]]\nqueue = 'q'\nper_key = { rate = '5/s' }\n\
            from_body = { dedup = { id = ['/a'], max_wait_s = '1m' } }";
        let expected = json!({
            "per_key": {"rate": {"starts": 5, "per_s": 1, "burst": 1}},
            "from_body": {"key": null, "labels": null, "dedup": {"id": ["/a"], "mode": "latest", "max_wait_s": 60}},
        });
        assert_eq!(
            fields(&read(text).expect("a project").queues)["q"],
            expected
        );
    }

    #[test]
    fn wrangler_keys_are_translated_or_reported() {
        let text = "[triggers]\ncrons = ['0 * * * *']\n\
            [[queues.producers]]\nqueue = 'q'\ndelivery_delay = 60\n\
            [[queues.consumers]]\nqueue = 'q'\ntype = 'http_pull'\nvisibility_timeout_ms = 4500\n\
            retry_delay = 60\nmax_batch_timeout = 5\nmax_concurrency = 2\n\
            [[env.production.queues.consumers]]\nqueue = 'live'";
        let project = read(text).expect("a project");
        let settings =
            json!({"consumer": {"kind": "pull"}, "processing_timeout_s": 5, "retry_delay_s": 60});
        assert_eq!(fields(&project.queues), json!({ "q": settings }));
        let ignored: Vec<_> = project.ignored.keys().collect();
        assert_eq!(
            ignored,
            [
                "delivery_delay",
                "env",
                "max_batch_timeout",
                "max_concurrency",
                "triggers"
            ]
        );
        let environment = |name| Project::read("p.toml", text.as_bytes(), Some(name));
        let production = environment("production").expect("a project");
        assert_eq!(fields(&production.queues), json!({"live": {}}));
        assert!(environment("staging").is_err());
    }

    #[test]
    fn a_misspelled_section_gets_a_warning() {
        let project = read("[[queue]]\nname = 'q'\n[[schedule]]\nname = 's'").expect("a project");
        assert_eq!(
            project.warnings,
            ["p.toml: line 3: schedule is ignored; did you mean [[schedules]]?"]
        );
    }

    #[test]
    fn accepts_common_encodings_and_line_endings() {
        let expected = read(TEXT);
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
            assert_eq!(read(saved), expected);
        }
        let invalid = |bytes: &[u8]| read(bytes).expect_err("no text");
        assert!(invalid(b"a\0=\0").contains("UTF-16 without a byte order mark"));
        assert!(invalid(b"\xff\xfea\0=").contains("line 1"));
        assert!(invalid(b"a = 1\nb = \"\xfc\"").contains("line 2: invalid UTF-8"));
    }

    #[test]
    fn errors_name_the_file_the_line_and_the_key() {
        for (last, line, part) in [
            ("b = ", 3, ""),
            ("a =\u{a0}1", 3, "no-break space"),
            ("retries = 1", 3, "unknown key \"retries\""),
            ("max_retries = 5000", 3, "queue a: max_retries"),
            ("\nmax_retries = '5'", 4, "max_retries"),
            ("retention = 'soon'", 3, "retention_s: invalid duration"),
            ("retention = '1s'\nretention_s = 1", 3, "the same setting"),
            ("rate = { starts = 0 }", 3, "rate.starts"),
            ("history = 'unlimited'", 3, "history_s: invalid duration"),
            ("max_bytes = nan", 3, "max_bytes"),
            ("headers = { a = 'b' }", 3, "headers requires url"),
            ("[[queues.producer]]", 3, "unknown key \"producer\""),
            ("[queues.producers]", 3, "write [[queues.producers]]"),
            ("[[queues.consumers]]", 3, "missing key `queue`"),
            ("[[queues.consumers]]\nqueue = 'a'", 4, "two consumers"),
            ("[[queue]]\nname = 'a b'", 4, "name \"a b\""),
            ("[[schedules]]\nname = ''", 4, "not empty"),
            ("[[schedules]]\nname = 's'\npaused = 1", 5, "s: paused"),
        ] {
            let error = read(format!("[[queues.consumers]]\nqueue = 'a'\n{last}")).expect_err(last);
            let position = format!("p.toml: line {line}: ");
            assert!(
                error.starts_with(&position) && error.contains(part),
                "{error}"
            );
        }
    }

    #[test]
    fn a_misplaced_setting_is_reported_with_its_place() {
        let consumer = "[[queues.consumers]]\nqueue = 'q'";
        for name in ["per_key", "from_body", "rate", "headers"] {
            let hint = format!("did you mean [queues.consumers.{name}]?");
            let project = read(format!("{consumer}\n[{name}]")).expect("only a warning");
            assert_eq!(
                project.warnings,
                [format!("p.toml: line 3: {name} is ignored; {hint}")]
            );
            let error = read(format!("{consumer}\n[queues.{name}]")).expect_err(name);
            assert!(error.ends_with(&hint), "{error}");
        }
        let project = read(format!("retention = '1d'\n{consumer}")).expect("only a warning");
        assert!(project.warnings[0].ends_with("set it in queues.consumers?"));
    }

    #[test]
    fn json_is_recognized_by_its_content() {
        for start in [
            "",
            "\u{feff}\r\n ",
            "// A Worker\n",
            "/**\n * A Worker\n */\n",
        ] {
            let error = read(format!("{start}{{\"name\": \"shop\"}}")).expect_err(start);
            assert!(error.contains("must be TOML"), "{error}");
        }
    }
}
