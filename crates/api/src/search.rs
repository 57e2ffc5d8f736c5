//! Filters and queries for messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trellis_queue::managed::MessageView;
use trellis_types::{SessionId, Timestamp, limits};
use utoipa::ToSchema;

use crate::{
    causes::has_cause,
    error::Problem,
    fields::{check_length, check_range, integer, present},
    job,
    messages::{DeathReason, Encoding, MessageState},
    operation::QueryParams,
    text,
};

/// The default and maximum page size.
pub const PAGE_SIZE_MAX: usize = 100;
const TEXT_BYTES_MAX: usize = 1_000;
/// The maximum of `older_s`: ten years.
const AGE_SECONDS_MAX: u64 = 315_360_000;

/// Conditions on messages. An empty filter matches all. Selection tokens contain the serialized
/// filter, so its field names are a format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Filter {
    /// The message key.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The job's name.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Text that the body contains.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Labels that must all be present.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The reason of a dead letter.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub reason: Option<DeathReason>,
    /// Text that the last error contains.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The cause of the last error, as listed by `…/causes`.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The minimum age in seconds.
    #[serde(deserialize_with = "integer", skip_serializing_if = "Option::is_none")]
    pub older_s: Option<u64>,
    /// A prefix of queue names. The dead letters that those queues list are omitted in the queue
    /// that holds them. [`Self::matches`] cannot check this condition.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub except_sources: Option<String>,
    /// Whether the message is in flight without a connected worker.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub orphaned: bool,
    /// Fields of the form `label.NAME`, until [`Self::check`] moves them to `labels`.
    #[serde(flatten)]
    pub flat_labels: BTreeMap<String, String>,
}

/// Conditions on messages.
#[derive(ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Filter)]
#[expect(dead_code, reason = "only used in the OpenAPI document")]
pub(crate) struct FilterSchema {
    /// The message key.
    #[schema(value_type = String, required = false)]
    key: String,
    /// The job's name, as listed by `…/names`. A PHP class also matches without its namespace,
    /// except when the filter selects messages for a bulk operation.
    #[schema(value_type = String, required = false, min_length = 1, max_length = 200)]
    name: String,
    /// Text that the body contains. A failed job also matches by its name and its arguments as
    /// lists show them, such as `User#3`.
    #[schema(value_type = String, required = false, min_length = 1, max_length = 1_000)]
    text: String,
    /// Up to 100 labels that must all be present. A field `"label.NAME": "VALUE"` is equivalent.
    #[schema(value_type = BTreeMap<String, String>, required = false)]
    labels: BTreeMap<String, String>,
    /// The reason of a dead letter.
    #[schema(value_type = DeathReason, required = false)]
    reason: DeathReason,
    /// Text that the last error contains.
    #[schema(value_type = String, required = false, min_length = 1, max_length = 200)]
    error: String,
    /// The cause of the last error, as listed by `…/causes`.
    #[schema(value_type = String, required = false, min_length = 1, max_length = 200)]
    cause: String,
    /// The minimum age in seconds.
    #[schema(value_type = u64, required = false, maximum = 315_360_000)]
    older_s: u64,
    /// Omits the dead letters that the queue holds for other queues whose names start with this
    /// prefix, if those queues list them. With it, a pass over all queues that have the prefix
    /// finds each dead letter once.
    #[schema(value_type = String, required = false)]
    except_sources: String,
    /// Selects only the jobs in flight whose beanstalkd worker has lost its connection.
    #[schema(required = false)]
    orphaned: bool,
}

impl Filter {
    /// Adds a query parameter. Returns false if it is not a filter parameter.
    pub fn add_param(&mut self, name: &str, value: &str) -> Result<bool, Problem> {
        match name {
            "key" => self.key = Some(value.to_owned()),
            "name" => self.name = Some(value.to_owned()),
            "text" => self.text = Some(value.to_owned()),
            "error" => self.error = Some(value.to_owned()),
            "cause" => self.cause = Some(value.to_owned()),
            "except_sources" => self.except_sources = Some(value.to_owned()),
            "reason" => {
                self.reason = Some(match value {
                    "attempts" => DeathReason::Attempts,
                    "rejected" => DeathReason::Rejected,
                    _ => {
                        let detail =
                            format!("invalid reason {value:?}; expected attempts or rejected");
                        return Err(Problem::malformed("reason", detail));
                    }
                });
            }
            "older_s" => {
                let detail =
                    format!("invalid older_s {value:?}; expected an integer number of seconds");
                let seconds = value.parse();
                self.older_s = Some(seconds.map_err(|_| Problem::malformed("older_s", detail))?);
            }
            _ => match name.strip_prefix("label.") {
                Some(label) => {
                    self.labels.insert(label.to_owned(), value.to_owned());
                }
                None => return Ok(false),
            },
        }
        Ok(true)
    }

    /// Validates and normalizes the filter.
    pub fn check(mut self) -> Result<Self, Problem> {
        for (name, value) in std::mem::take(&mut self.flat_labels) {
            if !self.add_param(&name, &value)? {
                let detail = format!(
                    "unknown filter field {name:?}; expected key, name, text, labels, label.NAME, reason, error, cause, older_s, except_sources or orphaned"
                );
                return Err(Problem::malformed(&format!("filter.{name}"), detail));
            }
        }
        let allowed = 0..=limits::FILTER_LABELS_MAX;
        check_range("the number of labels", self.labels.len(), allowed)
            .map_err(|problem| problem.with_field("labels"))?;
        if let Some(age) = self.older_s {
            check_range("older_s", age, 0..=AGE_SECONDS_MAX)?;
        }
        // An empty text, as from an unset shell variable, must not select everything.
        for (field, text) in [("error", &self.error), ("cause", &self.cause)] {
            if let Some(text) = text {
                let name = format!("the length of {field}");
                check_range(&name, text.chars().count(), 1..=limits::ERROR_BYTES_MAX)
                    .map_err(|problem| problem.with_field(field))?;
            }
        }
        if let Some(name) = &self.name {
            check_length("name", name, 1..=job::NAME_BYTES_MAX)?;
        }
        if let Some(text) = &self.text {
            check_length("text", text, 1..=TEXT_BYTES_MAX)?;
        }
        Ok(self)
    }

    /// Whether a message must also pass [`Self::matches_body`].
    pub fn needs_body(&self) -> bool {
        self.name.is_some() || self.text.is_some()
    }

    /// Whether a condition concerns the message's error.
    pub fn needs_error(&self) -> bool {
        self.error.is_some() || self.cause.is_some()
    }

    /// Whether a body meets the conditions on it.
    pub fn matches_body(&self, body: &[u8]) -> bool {
        let has_text =
            |wanted: &str| text::contains(body, wanted) || text::is_shown_for(body, wanted);
        self.text.as_deref().is_none_or(has_text) && self.matches_name(body, job::is_name_for)
    }

    /// Like [`Self::matches_body`], but requires the exact job name, and text of the body itself:
    /// `Mail` does not match `App\Jobs\Mail`. Bulk operations use this because they can delete
    /// messages, so what they select must not change when a release accepts more notations.
    pub fn matches_body_exactly(&self, body: &[u8]) -> bool {
        let has_text = |wanted: &str| text::contains(body, wanted);
        self.text.as_deref().is_none_or(has_text) && self.matches_name(body, str::eq)
    }

    fn matches_name(&self, body: &[u8], is_name_for: fn(&str, &str) -> bool) -> bool {
        self.name.as_deref().is_none_or(|typed| {
            is_name_for(typed, job::name_of(body).as_deref().unwrap_or(job::NO_NAME))
        })
    }

    /// Whether the filter has no conditions. `except_sources` does not count, because it only
    /// avoids duplicates.
    pub fn is_empty(&self) -> bool {
        *self
            == Self {
                except_sources: self.except_sources.clone(),
                ..Self::default()
            }
    }

    /// Whether a message meets all conditions that need no body.
    pub fn matches(&self, message: &MessageView, now: Timestamp) -> bool {
        let has_label = |(name, value): (&String, &String)| {
            let mut labels = message.labels.iter();
            labels.any(|(other_name, other_value)| other_name == name && other_value == value)
        };
        let reason = message
            .dead_letter
            .as_ref()
            .map(|dead_letter| DeathReason::from(dead_letter.reason));
        let age = now.seconds_since(message.created);
        self.key.is_none() | (self.key == message.key)
            && self.reason.is_none() | (self.reason == reason)
            && (!self.orphaned || message.holder == Some(SessionId::ORPHAN))
            && self.older_s.is_none_or(|min| age >= min)
            && self.labels.iter().all(has_label)
            && self
                .error
                .as_ref()
                .is_none_or(|text| message.error.contains(text))
            && self
                .cause
                .as_ref()
                .is_none_or(|cause| has_cause(&message.error, cause))
    }
}

/// The query of a list of messages.
#[derive(Clone, Debug, Default)]
pub struct MessageQuery {
    /// The state to list. Default: ready.
    pub state: Option<MessageState>,
    /// Conditions on the messages.
    pub filter: Filter,
    /// The `next` value of the previous page.
    pub cursor: Option<String>,
    /// The page size.
    pub limit: Option<usize>,
    /// How bodies are returned.
    pub encoding: Encoding,
}

/// The query of a list of dead letters, which does not accept `state`.
#[derive(Clone, Debug, Default)]
pub struct DeadLetterQuery(pub MessageQuery);

impl MessageQuery {
    fn parse(text: &str, accepts_state: bool) -> Result<Self, Problem> {
        let mut query = Self::default();
        for (name, value) in &Vec::<(String, String)>::decode(text)? {
            match name.as_str() {
                "state" if accepts_state => {
                    let detail = format!(
                        "invalid state {value:?}; expected ready, delayed, in_flight or dead"
                    );
                    let state = serde_json::from_value(value.as_str().into());
                    query.state = state.map_err(|_| Problem::malformed("state", detail))?;
                }
                "encoding" => {
                    let detail = format!("invalid encoding {value:?}; expected auto or base64");
                    let encoding = serde_json::from_value(value.as_str().into());
                    query.encoding =
                        encoding.map_err(|_| Problem::malformed("encoding", detail))?;
                }
                "cursor" => query.cursor = Some(value.clone()),
                "limit" => {
                    let detail = format!("invalid limit {value:?}; expected an integer");
                    let limit = value
                        .parse()
                        .map_err(|_| Problem::malformed("limit", detail))?;
                    query.limit = Some(check_range("limit", limit, 1..=PAGE_SIZE_MAX)?);
                }
                name => {
                    if !query.filter.add_param(name, value)? {
                        let detail = format!("unknown parameter {name:?}");
                        return Err(Problem::malformed(name, detail));
                    }
                }
            }
        }
        query.filter = query.filter.check()?;
        Ok(query)
    }
}

impl QueryParams for MessageQuery {
    fn encode(&self) -> String {
        let Self {
            state,
            filter,
            cursor,
            limit,
            encoding,
        } = self;
        let labels: Vec<_> = filter
            .labels
            .iter()
            .map(|(name, value)| (format!("label.{name}"), value))
            .collect();
        let encoding = Some(encoding).filter(|requested| !requested.is_auto());
        let named = (
            ("state", state),
            ("key", &filter.key),
            ("name", &filter.name),
            ("text", &filter.text),
            ("reason", filter.reason),
            ("error", &filter.error),
            ("cause", &filter.cause),
            ("older_s", filter.older_s),
            ("except_sources", &filter.except_sources),
            ("cursor", cursor),
            ("limit", limit),
            ("encoding", encoding),
        );
        let parts = [
            serde_urlencoded::to_string(named),
            serde_urlencoded::to_string(labels),
            serde_urlencoded::to_string(&filter.flat_labels),
        ];
        let parts: Vec<_> = parts
            .into_iter()
            .flatten()
            .filter(|part| !part.is_empty())
            .collect();
        parts.join("&")
    }

    fn decode(query: &str) -> Result<Self, Problem> {
        Self::parse(query, true)
    }
}

impl QueryParams for DeadLetterQuery {
    fn encode(&self) -> String {
        self.0.encode()
    }

    fn decode(query: &str) -> Result<Self, Problem> {
        MessageQuery::parse(query, false).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_survives_decoding_and_encoding() {
        for text in [
            "",
            "state=in_flight&key=a%26b&name=A%5CB&text=7&reason=rejected&error=550&cause=no+%23&older_s=5&cursor=c&limit=7&encoding=base64&label.x=%C3%B6",
        ] {
            assert_eq!(MessageQuery::decode(text).expect("a query").encode(), text);
        }
    }

    #[test]
    fn labels_may_be_flat_or_nested() {
        let parse = |text| serde_json::from_str::<Filter>(text).expect("JSON").check();
        let flat = parse(r#"{"label.kind": "welcome", "reason": "attempts"}"#).expect("a filter");
        let nested = parse(r#"{"labels": {"kind": "welcome"}, "reason": "attempts"}"#);
        assert_eq!(flat, nested.expect("a filter"));
        assert!(!flat.is_empty() && parse("{}").expect("a filter").is_empty());
        assert!(parse(r#"{"lable.kind": "welcome"}"#).is_err());
    }

    #[test]
    fn flat_and_nested_labels_share_one_limit() {
        let check = |nested: usize| {
            let labels = (0..nested).map(|number| (number.to_string(), String::new()));
            let filter = Filter {
                labels: labels.collect(),
                flat_labels: [("label.flat".to_owned(), String::new())].into(),
                ..Filter::default()
            };
            filter.check()
        };
        assert!(check(limits::FILTER_LABELS_MAX - 1).is_ok());
        let problem = check(limits::FILTER_LABELS_MAX).expect_err("too many");
        assert_eq!(problem.field(), Some("labels"));
    }
}
