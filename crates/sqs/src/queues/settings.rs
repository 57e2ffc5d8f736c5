//! A queue's settings as SQS sees them: its policy, and the SQS attributes that are stored in its
//! annotations.

use std::collections::BTreeMap;

use bytes::Bytes;
use trellis_api::sqs::{MESSAGE_BYTES_MAX, has_fifo_name};
use trellis_push::{Annotations, SqsAnnotations};
use trellis_queue::managed::Policy;
use trellis_types::{Seconds, TubeName};

use crate::error::{Result, invalid};

const TAGS_MAX: usize = 50;

/// The settings of a queue that SQS actions use.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) name: TubeName,
    pub(crate) policy: Policy,
    pub(crate) sqs: SqsAnnotations,
}

impl Settings {
    pub(crate) fn new(name: &TubeName, policy: Policy, annotations: &[u8]) -> Self {
        Self {
            name: name.clone(),
            policy,
            sqs: SqsAnnotations::read(annotations),
        }
    }

    pub(crate) fn is_fifo(&self) -> bool {
        self.policy.per_key.ordered && has_fifo_name(&self.name)
    }

    pub(crate) fn visibility_s(&self) -> u32 {
        match self.policy.processing_timeout {
            Seconds(1) if self.sqs.zero_visibility => 0,
            Seconds(seconds) => seconds,
        }
    }

    pub(crate) fn bytes_max(&self) -> u32 {
        self.sqs.bytes_max.unwrap_or(MESSAGE_BYTES_MAX)
    }
}

/// A queue's settings while they are being changed. It keeps the queue's other annotations, such as
/// its consumer and tags.
#[derive(Clone, Debug)]
pub(crate) struct SettingsDraft {
    pub(crate) settings: Settings,
    pub(crate) annotations: Annotations,
}

impl SettingsDraft {
    pub(crate) fn new(name: &TubeName, policy: Policy, annotations: &[u8]) -> Self {
        Self {
            settings: Settings::new(name, policy, annotations),
            annotations: Annotations::read(annotations),
        }
    }

    pub(crate) fn add_tags(&mut self, tags: &BTreeMap<String, String>) -> Result<()> {
        for (key, value) in tags {
            if !(1..=128).contains(&key.chars().count()) || value.chars().count() > 256 {
                return Err(invalid(
                    "a tag must have a key of 1 to 128 characters and a value of at most 256",
                ));
            }
            self.annotations.tags.insert(key.clone(), value.clone());
        }
        match self.annotations.tags.len() {
            ..=TAGS_MAX => Ok(()),
            count => Err(invalid(format!(
                "the queue would have {count} tags; the limit is {TAGS_MAX}"
            ))),
        }
    }

    pub(crate) fn into_stored(mut self) -> (Policy, Bytes) {
        self.annotations.set_sqs(&self.settings.sqs);
        (self.settings.policy, self.annotations.to_bytes().into())
    }
}
