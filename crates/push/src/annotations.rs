//! A queue's annotations: JSON that is stored with its policy and is opaque to the state machine.
//! They hold the queue's consumer and its SQS settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{
    SqsAnnotations,
    webhook::{Headers, Secret},
};

/// The default of [`Consumer::outage_grace`].
const OUTAGE_GRACE_DEFAULT_S: u32 = 24 * 3_600;

/// The annotations of one queue. The field names are a stored format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Annotations {
    /// The queue's consumer, or `None` if any worker may pull or reserve its messages.
    ///
    /// This must be serialized before `sqs`, because the state machine assumes that annotations
    /// that start with `sqs` have no consumer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer: Option<Consumer>,
    /// Whether the queue was created for a schedule with a URL. It is then deleted once it is empty
    /// and no schedule uses it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_schedule: bool,
    /// The settings that apply only to SQS requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sqs: Option<Value>,
    /// The tags that SQS clients have set.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// The queues that may make this one their dead-letter queue; `None` allows all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_sources: Option<Vec<String>>,
    /// Fields that a newer release wrote. They are preserved when the annotations are changed.
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// The configured consumer of a queue, such as a webhook.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Consumer {
    /// How messages are delivered.
    pub kind: DeliveryKind,
    /// The receiver's URL, for [`DeliveryKind::Url`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub url: String,
    /// The secrets that sign webhooks, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<Secret>,
    /// If set, the reason why webhooks are stopped. Setting the consumer again clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// A random number that changes when the webhook is set again. A circuit breaker and the
    /// responses to requests apply only to the version that they started with.
    #[serde(default, skip_serializing_if = "crate::schedule::is_none")]
    pub version: u32,
    /// The configured grace period for outages; see [`Self::outage_grace`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_grace_s: Option<u32>,
    /// Custom headers that are sent with every webhook.
    #[serde(default, skip_serializing_if = "Headers::is_empty")]
    pub headers: Headers,
    /// The text that precedes the message ID in the `webhook-id` header.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id_prefix: String,
    /// Whether the queue had no concurrency limit and got the default one when this webhook was
    /// set. Removing the webhook then removes that limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub added_concurrency: bool,
    /// The stored name of a [`DeliveryKind::Unknown`], which must survive a change of the other
    /// annotations.
    #[serde(skip)]
    unknown_kind: Option<String>,
    /// Fields that a newer release wrote.
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// How messages reach their consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryKind {
    /// Workers pull or reserve the messages.
    Pull,
    /// Each message is sent to the consumer's URL as a webhook.
    Url,
    /// Workers keep a WebSocket open and receive batches.
    Function,
    /// A kind that a newer release wrote.
    #[serde(other)]
    Unknown,
}

impl Consumer {
    /// Returns the number of seconds for which failures during an outage of the receiver do not use
    /// up retries. A `ServerError` still uses one while the circuit breaker is closed.
    pub fn outage_grace(&self) -> u32 {
        self.outage_grace_s.unwrap_or(OUTAGE_GRACE_DEFAULT_S)
    }

    /// Creates a consumer of this kind with default settings.
    pub fn new(kind: DeliveryKind) -> Self {
        Self {
            kind,
            url: String::new(),
            secrets: Vec::new(),
            stopped: None,
            version: 0,
            outage_grace_s: None,
            headers: Headers::default(),
            id_prefix: String::new(),
            added_concurrency: false,
            unknown_kind: None,
            others: Map::new(),
        }
    }
}

impl Annotations {
    /// Parses stored annotations. Returns the default if they are empty or invalid.
    pub fn read(annotations: &[u8]) -> Self {
        let mut parsed: Self = serde_json::from_slice(annotations).unwrap_or_default();
        if let Some(consumer) = &mut parsed.consumer
            && consumer.kind == DeliveryKind::Unknown
        {
            let stored: Value = serde_json::from_slice(annotations).unwrap_or_default();
            consumer.unknown_kind = stored["consumer"]["kind"].as_str().map(str::to_owned);
        }
        parsed
    }

    /// Replaces the SQS settings that this release knows, and keeps those that a newer release
    /// wrote.
    pub fn set_sqs(&mut self, sqs: &SqsAnnotations) {
        match (&mut self.sqs, serde_json::to_value(sqs).ok()) {
            (Some(Value::Object(stored)), Some(Value::Object(known))) => stored.extend(known),
            (stored, known) => *stored = known,
        }
    }

    /// Parses only the kind of the consumer. This is faster than [`Self::read`], because it skips
    /// the other fields.
    pub fn consumer_kind(annotations: &[u8]) -> DeliveryKind {
        #[derive(Deserialize)]
        struct OnlyKind {
            kind: DeliveryKind,
        }
        #[derive(Deserialize)]
        struct OnlyConsumer {
            consumer: Option<OnlyKind>,
        }
        let parsed = serde_json::from_slice::<OnlyConsumer>(annotations).ok();
        parsed
            .and_then(|found| found.consumer)
            .map_or(DeliveryKind::Pull, |found| found.kind)
    }

    /// Serializes the annotations. The default is stored as no bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        if *self == Self::default() {
            return Vec::new();
        }
        // Serialization cannot fail, because all map keys are strings.
        if let Some(consumer) = &self.consumer
            && let Some(kind) = &consumer.unknown_kind
        {
            // Even if this sorts the keys, `consumer` stays before `sqs`.
            let mut value = serde_json::to_value(self).unwrap_or_default();
            value["consumer"]["kind"] = kind.as_str().into();
            return serde_json::to_vec(&value).unwrap_or_default();
        }
        serde_json::to_vec(self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_fields_are_preserved() {
        let stored =
            br#"{"consumer":{"kind":"url","url":"https://a.example/","batch":10},"colour":"red"}"#;
        let mut annotations = Annotations::read(stored);
        let consumer = annotations.consumer.as_mut().expect("a consumer");
        consumer.stopped = Some("gone".to_owned());
        let rewritten = String::from_utf8(annotations.to_bytes()).expect("text");
        for kept in [r#""batch":10"#, r#""colour":"red""#, r#""stopped":"gone""#] {
            assert!(rewritten.contains(kept), "{kept} in {rewritten}");
        }
        let newer = Annotations::read(br#"{"consumer":{"kind":"satellite"}}"#);
        assert_eq!(
            newer.consumer.expect("a consumer").kind,
            DeliveryKind::Unknown
        );
    }

    #[test]
    fn default_annotations_are_stored_as_no_bytes() {
        assert!(Annotations::default().to_bytes().is_empty());
        assert_eq!(Annotations::read(b""), Annotations::default());
    }

    #[test]
    fn sqs_settings_neither_imply_nor_hide_a_consumer() {
        use trellis_queue::managed::{Policy, QueueConfig};

        for kind in [None, Some(DeliveryKind::Url)] {
            let annotations = Annotations {
                consumer: kind.map(Consumer::new),
                sqs: Some(Value::Bool(true)),
                ..Annotations::default()
            };
            let queue = QueueConfig {
                version: 1,
                salt: 0,
                policy: Policy::default(),
                annotations: annotations.to_bytes().into(),
                deleting: false,
            };
            assert_eq!(queue.may_have_consumer(), kind.is_some());
            assert_eq!(
                Annotations::consumer_kind(&queue.annotations),
                kind.unwrap_or(DeliveryKind::Pull)
            );
        }
    }

    #[test]
    fn an_unknown_kind_and_unknown_sqs_settings_are_preserved() {
        let stored = br#"{"consumer":{"kind":"satellite"},"sqs":{"bytes_max":1024,"orbit":3}}"#;
        let mut annotations = Annotations::read(stored);
        annotations.set_sqs(&SqsAnnotations::default());
        let rewritten = String::from_utf8(annotations.to_bytes()).expect("text");
        assert!(
            rewritten.starts_with(r#"{"consumer":{"kind":"satellite"}"#),
            "{rewritten}"
        );
        assert!(rewritten.contains(r#""orbit":3"#), "{rewritten}");
        assert_eq!(
            SqsAnnotations::read(rewritten.as_bytes()),
            SqsAnnotations::default()
        );
    }
}
