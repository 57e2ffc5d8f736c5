//! Takes a message's key, labels and deduplication ID from its body (ADR 0030).

use std::borrow::Cow;

use trellis_types::{Seconds, limits};

use super::{
    Dedup, DedupMode, hash,
    pointer::{JsonDialect, NON_FINITE, Pointer, decode_string, find_values},
};

/// Where a queue finds the attributes of a new message in its JSON body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BodyRule {
    /// The parts of the key. Empty if the body has none.
    pub key: Vec<Pointer>,
    /// The name of each label and its place, sorted by name.
    pub labels: Vec<(String, Pointer)>,
    pub dedup: Option<DedupRule>,
}

/// Where a queue finds a deduplication ID, and what it does with duplicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedupRule {
    /// The parts of the ID. The empty pointer means the whole body, even if that is not JSON.
    pub id: Vec<Pointer>,
    /// [`DedupMode::Latest`] or [`DedupMode::UntilStarted`]. The others would discard a retry that
    /// a framework sends while the original is running.
    pub mode: DedupMode,
    /// See [`Dedup::window_ms`].
    pub max_wait: Option<Seconds>,
}

/// What a [`BodyRule`] has found in one body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BodyValues {
    pub key: Option<String>,
    pub labels: Vec<(String, String)>,
    pub dedup: Option<Dedup>,
}

impl BodyRule {
    /// Returns the pointers of the key, the labels and the deduplication ID, in that order.
    pub fn pointers(&self) -> impl Iterator<Item = &Pointer> {
        let labels = self.labels.iter().map(|(_, pointer)| pointer);
        let id = self.dedup.iter().flat_map(|dedup| &dedup.id);
        self.key.iter().chain(labels).chain(id)
    }

    /// Returns the values that `body` has.
    pub fn read(&self, body: &[u8], dialect: JsonDialect) -> BodyValues {
        let mut values =
            find_values(body, &self.pointers().collect::<Vec<_>>(), dialect).into_iter();
        let key: Vec<_> = self
            .key
            .iter()
            .map(|_| scalar(values.next()??, dialect))
            .collect();
        let labels = self.labels.iter().filter_map(|(name, _)| {
            Some((name.clone(), scalar(values.next()??, dialect)?.into_owned()))
        });
        BodyValues {
            key: (key.into_iter().collect::<Option<Vec<_>>>())
                .filter(|parts| !parts.is_empty())
                .map(|parts| shorten(parts.join("/"))),
            labels: labels.collect(),
            dedup: self
                .dedup
                .as_ref()
                .and_then(|rule| rule.read(body, values, dialect)),
        }
    }
}

impl DedupRule {
    fn read<'a>(
        &self,
        body: &[u8],
        values: impl Iterator<Item = Option<&'a str>>,
        dialect: JsonDialect,
    ) -> Option<Dedup> {
        let mut parts = Vec::new();
        for (pointer, value) in self.id.iter().zip(values) {
            let part = match value {
                _ if pointer.as_str().is_empty() => hash("", body),
                Some(json) if json.starts_with(['{', '[']) => hash("", json.as_bytes()),
                value => hash("", scalar(value?, dialect)?.as_bytes()),
            };
            parts.extend(part.into_iter().flat_map(u64::to_be_bytes));
        }
        Some(Dedup {
            // The IDs that senders give have another namespace. The window of such an ID could
            // otherwise discard a retry that is put while its original is running.
            hash: hash("body dedup", &parts),
            mode: self.mode,
            window_ms: self.max_wait.map_or(0, Seconds::as_ms),
        })
    }
}

/// Returns the text of a string, number or boolean, unless it is empty.
fn scalar(json: &str, dialect: JsonDialect) -> Option<Cow<'_, str>> {
    match json.bytes().next()? {
        b'"' => decode_string(json)
            // A string with an unpaired surrogate cannot be decoded, so use its raw JSON text.
            // Substituting a replacement character would make distinct IDs equal.
            .or_else(|| (dialect == JsonDialect::Common).then(|| json.into()))
            .filter(|text| !text.is_empty()),
        b'{' | b'[' | b'n' => None,
        // Treat `NaN` and the infinities like `null`, which other encoders write in their place.
        _ if NON_FINITE.contains(&json) => None,
        _ => Some(json.into()),
    }
}

/// Replaces the end of a key that is too long with a hash of the whole.
fn shorten(mut key: String) -> String {
    if key.len() > limits::KEY_BYTES_MAX {
        let [high, low] = hash("key", key.as_bytes());
        let suffix = format!("#{high:016x}{low:016x}");
        key.truncate(key.floor_char_boundary(limits::KEY_BYTES_MAX.saturating_sub(suffix.len())));
        key.push_str(&suffix);
    }
    key
}
