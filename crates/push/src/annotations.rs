//! What is noted about a queue beside its policy, as JSON that the machine does not look into: who gets its messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use trellis_node::{CommandError, DataPlane};
use trellis_queue::managed::SetQueue;
use trellis_types::TubeName;

use crate::webhook::{Endpoint, Headers, Secret};

/// Seconds for which an outage costs no retries unless the consumer says otherwise.
const OUTAGE_GRACE_DEFAULT_S: u32 = 24 * 3_600;

/// The notes of one queue. What a newer release wrote is kept.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Annotations {
    /// Who gets its messages; `None`: whoever pulls or reserves them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer: Option<Consumer>,
    /// The queue was created for a URL schedule, and is deleted when no schedule uses it any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_schedule: bool,
    /// The settings that apply only to SQS requests. Requires feature level 3, as do the next two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sqs: Option<Value>,
    /// The tags that SQS clients have set.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// The queues that may make this one their dead-letter queue; `None` allows all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_sources: Option<Vec<String>>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// Who gets the messages of a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Consumer {
    /// How they reach him.
    pub kind: DeliveryKind,
    /// Where he listens, for [`Kind::Url`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub url: String,
    /// What deliveries are signed with, the newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<Secret>,
    /// Why nothing is sent to him any more, until he is set again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// Changes each time the consumer is set. Circuit breakers and responses belong to one version.
    #[serde(default, skip_serializing_if = "crate::schedule::is_none")]
    pub version: u32,
    /// See [`Self::outage_grace`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_grace_s: Option<u32>,
    /// Sent with every webhook. Requires feature level 3.
    #[serde(default, skip_serializing_if = "Headers::is_empty")]
    pub headers: Headers,
    /// Precedes the message ID in `webhook-id`. Requires feature level 3.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id_prefix: String,
    /// The queue had no concurrency limit, and got the default one when this webhook was set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub added_concurrency: bool,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// How messages reach their consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryKind {
    /// He asks for them.
    Pull,
    /// Each is sent to his address.
    Url,
    /// He keeps a connection open and is handed batches.
    Function,
    /// In a way that only a newer release knows.
    #[serde(other)]
    Unknown,
}

impl Consumer {
    /// Seconds for which an outage of the receiver costs no retries.
    pub fn outage_grace(&self) -> u32 {
        self.outage_grace_s.unwrap_or(OUTAGE_GRACE_DEFAULT_S)
    }

    /// One of this kind about whom nothing else is known.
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
            others: Map::new(),
        }
    }
}

impl Annotations {
    /// What is noted; nothing, if that can't be understood.
    pub fn read(annotations: &[u8]) -> Self {
        serde_json::from_slice(annotations).unwrap_or_default()
    }

    /// The kind of the consumer. Quicker than [`Self::read`], because it allocates nothing.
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

    /// As it is kept. Nothing is no bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        if *self == Self::default() {
            return Vec::new();
        }
        // Text and numbers always are JSON.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// Notes that nothing is to be sent to the consumer of a queue. Whoever changes the queue at the same time knows better.
pub(crate) async fn stop_consumer(
    data_plane: &DataPlane,
    queue: &TubeName,
    endpoint: &Endpoint,
    reason: &str,
) {
    let view = data_plane.with_machine(|machine| machine.queue(queue, machine.now()));
    let Some(managed) = view.flatten().and_then(|view| view.managed) else {
        return;
    };
    let mut annotations = Annotations::read(&managed.annotations);
    let Some(consumer) = &mut annotations.consumer else {
        return;
    };
    if Endpoint::from_consumer(consumer).as_ref() != Some(endpoint) {
        return;
    }
    consumer.stopped = Some(reason.to_owned());
    let set = SetQueue {
        tube: queue.clone(),
        version: Some(managed.version),
        policy: managed.policy,
        salt: 0,
        annotations: annotations.to_bytes().into(),
    };
    if let Err(CommandError::Submit(error)) = data_plane.execute(set).await {
        // The receiver will say it again.
        tracing::warn!(%queue, %error, "cannot stop the queue's consumer");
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
}
