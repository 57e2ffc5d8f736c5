//! The queue setting `from_body`.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use trellis_queue::managed::{BodyRule, DedupMode, DedupRule, Pointer};
use trellis_types::{Seconds, limits};
use utoipa::ToSchema;

use crate::{
    error::Problem,
    fields::{check_length, check_range},
    lenient,
    patch::{Range, Setting, describe_range, given, patch},
};

/// The range of `max_wait_s`: up to a day.
pub const MAX_WAIT_SECONDS: Range = 1..=86_400;

patch! {
    /// Where new messages have their attributes in a JSON body, as JSON Pointers (RFC 6901). A
    /// value that the sender gives takes precedence. In a change, omitted parts keep their value.
    #[derive(PartialEq, Eq)]
    pub struct FromBody {
        /// One to four pointers, whose values are joined with `/`.
        key: Option<Vec<String>>,
        /// Up to eight label names, each with a pointer.
        labels: Option<BTreeMap<String, String>>,
        /// The deduplication ID.
        dedup: Option<BodyDedup>,
    }
}

/// Deduplication by values in the body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BodyDedup {
    /// One to four pointers. The empty pointer means the whole body.
    pub id: Vec<String>,
    /// Which of two pending messages with the same ID is kept. Default: `latest`.
    #[serde(default)]
    pub mode: BodyDedupMode,
    /// With `latest`, each send restarts the delay, up to this many seconds after the first send.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false)]
    pub max_wait_s: Option<u32>,
}

/// The deduplication modes that never discard a retry because its original is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BodyDedupMode {
    /// The newer message replaces the one that has not been delivered yet.
    #[default]
    Latest,
    /// The newer message is ignored until the first is delivered.
    UntilStarted,
}

/// What `from_body` finds in an existing message.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BodySample {
    /// The message ID.
    pub id: String,
    /// The key; null if the body has none.
    pub key: Option<String>,
    /// The labels.
    pub labels: BTreeMap<String, String>,
    /// A hash of the deduplication ID, which is equal for duplicates; null if the body has none.
    pub dedup_hash: Option<String>,
}

impl Setting for Vec<String> {}
impl Setting for BTreeMap<String, String> {}

impl Setting for BodyDedup {
    fn parse<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        lenient::object(value)
    }

    fn check(&self, _: &str, _: Option<Range>) -> Result<(), Problem> {
        let field = "from_body.dedup.max_wait_s";
        if self.max_wait_s.is_some() && self.mode != BodyDedupMode::Latest {
            return Err(Problem::contradiction(
                field,
                "max_wait_s requires the mode latest",
            ));
        }
        self.max_wait_s.check(field, Some(MAX_WAIT_SECONDS))
    }

    fn describe(schemas: &mut Value) {
        describe_range(
            &mut schemas["BodyDedup"]["properties"]["max_wait_s"],
            MAX_WAIT_SECONDS,
        );
    }
}

impl FromBody {
    /// Applies the change to a rule. Returns `None` if no part remains.
    pub(crate) fn apply(self, base: Option<&BodyRule>) -> Result<Option<Arc<BodyRule>>, Problem> {
        let mut rule = base.cloned().unwrap_or_default();
        if let Some(key) = self.key {
            let key = key.map(|key| pointers("from_body.key", &key, 1));
            rule.key = key.transpose()?.unwrap_or_default();
        }
        if let Some(labels) = self.labels {
            let (field, labels) = ("from_body.labels", labels.unwrap_or_default());
            check_range("the number of labels", labels.len(), 0..=limits::LABELS_MAX)
                .map_err(|problem| problem.with_field(field))?;
            let labels = labels.into_iter().map(|(name, text)| {
                check_length(field, &name, 1..=limits::KEY_BYTES_MAX)?;
                Ok((name, pointer(field, &text, 1)?))
            });
            rule.labels = labels.collect::<Result<_, Problem>>()?;
        }
        if let Some(dedup) = self.dedup {
            rule.dedup = dedup.map(BodyDedup::into_rule).transpose()?;
        }
        Ok((rule != BodyRule::default()).then(|| rule.into()))
    }
}

impl BodyDedup {
    fn into_rule(self) -> Result<DedupRule, Problem> {
        Ok(DedupRule {
            id: pointers("from_body.dedup.id", &self.id, 0)?,
            mode: match self.mode {
                BodyDedupMode::Latest => DedupMode::Latest,
                BodyDedupMode::UntilStarted => DedupMode::UntilStarted,
            },
            max_wait: self.max_wait_s.map(Seconds),
        })
    }
}

fn pointers(field: &str, texts: &[String], bytes_min: usize) -> Result<Vec<Pointer>, Problem> {
    check_range(
        "the number of pointers",
        texts.len(),
        1..=limits::POINTERS_MAX,
    )
    .map_err(|problem| problem.with_field(field))?;
    texts
        .iter()
        .map(|text| pointer(field, text, bytes_min))
        .collect()
}

fn pointer(field: &str, text: &str, bytes_min: usize) -> Result<Pointer, Problem> {
    check_length(field, text, bytes_min..=limits::POINTER_BYTES_MAX)?;
    Pointer::parse(text).ok_or_else(|| {
        let detail = format!("{field}: {text:?} is not a JSON Pointer, such as /tenant/id; within a name, write ~0 for ~ and ~1 for /");
        Problem::malformed(field, detail)
    })
}

impl From<&BodyRule> for FromBody {
    fn from(rule: &BodyRule) -> Self {
        let text = |pointer: &Pointer| pointer.as_str().to_owned();
        let labels = (rule.labels.iter()).map(|(name, pointer)| (name.clone(), text(pointer)));
        let dedup = rule.dedup.as_ref().map(|dedup| BodyDedup {
            id: dedup.id.iter().map(text).collect(),
            mode: match dedup.mode {
                DedupMode::Latest => BodyDedupMode::Latest,
                _ => BodyDedupMode::UntilStarted,
            },
            max_wait_s: dedup.max_wait.map(|wait| wait.0),
        });
        Self {
            key: (!rule.key.is_empty()).then(|| Some(rule.key.iter().map(text).collect())),
            labels: (!rule.labels.is_empty()).then(|| Some(labels.collect())),
            dedup: dedup.map(Some),
        }
    }
}
