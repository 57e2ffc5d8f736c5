//! A queue's settings as SQS sees them: its policy, and what only SQS needs, which is stored in its notes.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trellis_push::Notes;
use trellis_queue::managed::Policy;
use trellis_types::{Seconds, TubeName};

use crate::error::{Result, invalid};

pub(crate) const FIFO_SUFFIX: &str = ".fifo";
pub(crate) const MESSAGE_BYTES_MAX: u32 = 1024 * 1024;
pub(crate) const VISIBILITY_SECONDS_MAX: u32 = 12 * 3_600;
pub(crate) const DELAY_SECONDS_MAX: u32 = 900;
pub(crate) const WAIT_SECONDS_MAX: u32 = 20;
const TAGS_MAX: usize = 50;

/// The field names are a stored format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SqsNotes {
    /// Seconds since 1970; 0 if unknown.
    pub(crate) created: u64,
    pub(crate) modified: u64,
    pub(crate) delay_s: u32,
    pub(crate) wait_s: u32,
    pub(crate) bytes_max: Option<u32>,
    /// A processing timeout of 1, which is the minimum, stands for 0.
    pub(crate) zero_visibility: bool,
    pub(crate) content_dedup: bool,
    pub(crate) dedup_per_group: bool,
    pub(crate) throughput_per_group: bool,
    /// As the client spelled them, because Terraform polls until it reads back what it wrote.
    pub(crate) dead_letter_arn: Option<String>,
    pub(crate) allow_policy: Option<String>,
}

/// What sending and receiving need.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) name: TubeName,
    pub(crate) policy: Policy,
    pub(crate) sqs: SqsNotes,
}

impl Settings {
    pub(crate) fn new(name: &TubeName, policy: Policy, notes: &[u8]) -> Self {
        #[derive(Default, Deserialize)]
        struct OnlySqs {
            sqs: SqsNotes,
        }
        let OnlySqs { sqs } = serde_json::from_slice(notes).unwrap_or_default();
        Self {
            name: name.clone(),
            policy,
            sqs,
        }
    }

    pub(crate) fn is_fifo(&self) -> bool {
        self.policy.per_key.ordered && self.name.as_str().ends_with(FIFO_SUFFIX)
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

/// Settings that are being changed, with the notes of other features.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(crate) settings: Settings,
    pub(crate) notes: Notes,
}

impl Draft {
    pub(crate) fn new(name: &TubeName, policy: Policy, notes: &[u8]) -> Self {
        Self {
            settings: Settings::new(name, policy, notes),
            notes: Notes::read(notes),
        }
    }

    pub(crate) fn add_tags(&mut self, tags: &BTreeMap<String, String>) -> Result<()> {
        for (key, value) in tags {
            if !(1..=128).contains(&key.chars().count()) || value.chars().count() > 256 {
                return Err(invalid(
                    "a tag must have a key of 1 to 128 characters and a value of at most 256",
                ));
            }
            self.notes.tags.insert(key.clone(), value.clone());
        }
        match self.notes.tags.len() {
            ..=TAGS_MAX => Ok(()),
            count => Err(invalid(format!(
                "the queue would have {count} tags; the limit is {TAGS_MAX}"
            ))),
        }
    }

    pub(crate) fn into_stored(mut self) -> (Policy, Bytes) {
        self.notes.sqs = serde_json::to_value(self.settings.sqs).ok();
        (self.settings.policy, self.notes.to_bytes().into())
    }
}
