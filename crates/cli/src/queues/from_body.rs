//! Flags and display of the queue setting `from_body`.

use clap::{Args, ValueEnum};
use trellis_api::from_body::{BodyDedup, BodyDedupMode, BodySample, FromBody};

use crate::units::{Limit, seconds};

/// The value that removes a part of the setting. It cannot be a JSON Pointer.
const NONE: &str = "none";

/// The flags for `from_body`. Omitted parts keep their value.
#[derive(Debug, Default, Args)]
pub(super) struct FromBodyArgs {
    /// Take the key of each new message from its JSON body, at a JSON Pointer such as /tenant_id.
    /// Up to four times, to combine values. `none` stops that.
    #[arg(long, value_name = "POINTER")]
    key_from: Vec<String>,
    /// Take a label from the body, as in job=/displayName. Up to eight times; these replace the
    /// earlier ones. `none` stops that.
    #[arg(long, value_name = "NAME=POINTER", value_parser = label)]
    label_from: Vec<(String, String)>,
    /// Take the deduplication ID from the body; '' means the whole body. Up to four times, to
    /// combine values. `none` stops that.
    #[arg(long, value_name = "POINTER")]
    dedup_from: Vec<String>,
    /// Which of two messages with that ID is kept until it is delivered. Default: the queue's
    /// current mode, or latest.
    #[arg(long, value_enum, value_name = "MODE", requires = "dedup_from")]
    dedup_mode: Option<Mode>,
    /// Debounce: each duplicate restarts the delay, up to this long after the first message.
    /// `none` stops that.
    #[arg(long, value_name = "TIME", value_parser = max_wait, requires = "dedup_from")]
    dedup_max_wait: Option<Limit<u32>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// The newer one replaces the older.
    Latest,
    /// The newer one is ignored.
    #[value(alias = "until_started")]
    UntilStarted,
}

fn label(text: &str) -> Result<(String, String), &'static str> {
    let parts = text
        .split_once('=')
        .or((text == NONE).then_some(("", NONE)));
    let (name, pointer) = parts.ok_or("expected NAME=POINTER")?;
    Ok((name.to_owned(), pointer.to_owned()))
}

fn max_wait(text: &str) -> Result<Limit<u32>, String> {
    if text == NONE {
        return Ok(None);
    }
    seconds(text).map(Some)
}

impl FromBodyArgs {
    /// Returns the change for a queue whose setting is `current`, or `None` if no flag is given.
    pub(super) fn change(&self, current: Option<&FromBody>) -> Option<FromBody> {
        let part = |pointers: &[String]| {
            (!pointers.is_empty()).then(|| (pointers != [NONE]).then(|| pointers.to_vec()))
        };
        let current_dedup = current.and_then(|current| current.dedup.as_ref()?.as_ref());
        let dedup = |id| self.dedup(id, current_dedup);
        let change = FromBody {
            key: part(&self.key_from),
            labels: match self.label_from.as_slice() {
                [] => None,
                [(name, pointer)] if name.is_empty() && pointer == NONE => Some(None),
                labels => Some(Some(labels.iter().cloned().collect())),
            },
            dedup: part(&self.dedup_from).map(|id| id.map(dedup)),
        };
        (change != FromBody::default()).then_some(change)
    }

    /// The API replaces the deduplication rule as a whole, so this repeats the omitted parts of the
    /// `current` one. A maximum wait exists only in the mode `latest`.
    fn dedup(&self, id: Vec<String>, current: Option<&BodyDedup>) -> BodyDedup {
        let mode = match self.dedup_mode {
            Some(Mode::UntilStarted) => BodyDedupMode::UntilStarted,
            Some(Mode::Latest) => BodyDedupMode::Latest,
            None => current.map(|current| current.mode).unwrap_or_default(),
        };
        let max_wait_s = match (self.dedup_max_wait, mode) {
            (Some(given), _) => given,
            (None, BodyDedupMode::Latest) => current.and_then(|current| current.max_wait_s),
            (None, BodyDedupMode::UntilStarted) => None,
        };
        BodyDedup {
            id,
            mode,
            max_wait_s,
        }
    }
}

/// Lists what the setting finds in each message.
pub(super) fn format_samples(samples: &[BodySample]) -> String {
    let text = |value: &Option<String>| {
        value
            .as_ref()
            .map_or(NONE.to_owned(), |text| format!("{text:?}"))
    };
    let line = |sample: &BodySample| {
        let (id, key, dedup) = (&sample.id, text(&sample.key), text(&sample.dedup_hash));
        format!(
            "  {id}: key {key}, labels {:?}, deduplication hash {dedup}\n",
            sample.labels
        )
    };
    samples.iter().map(line).collect()
}
