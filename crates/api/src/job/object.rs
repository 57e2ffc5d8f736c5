//! Looks up a few fields of a JSON object that may have thousands.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// A longer string is cut, so that a large body is not copied to find the name at its start.
pub(super) const TEXT_BYTES_MAX: usize = 256 * 1024;
/// The length of the longest escape, a surrogate pair such as `\ud83d\ude00`.
const ESCAPE_BYTES_MAX: usize = 12;
/// Further fields are ignored, which limits the memory for a body that has millions.
const FIELDS_MAX: usize = 65_536;

/// A JSON object whose values are not parsed yet. Building a map would cost more than the lookups.
pub(super) struct Object<'a>(Vec<(FieldName<'a>, &'a RawValue)>);

#[derive(Deserialize)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Object<'a> {
    pub(super) fn parse(json: &'a [u8]) -> Option<Self> {
        let mut parser = serde_json::Deserializer::from_slice(json);
        let object = parser.deserialize_map(ObjectVisitor).ok()?;
        parser.end().ok().map(|()| object)
    }

    /// Returns the value of `field`. If the object repeats the field, returns the last value.
    pub(super) fn get(&self, field: &str) -> Option<&'a RawValue> {
        let (_, value) = self.0.iter().rfind(|(name, _)| name.0 == field)?;
        Some(value)
    }

    pub(super) fn object(&self, field: &str) -> Option<Self> {
        Self::parse(self.get(field)?.get().as_bytes())
    }

    /// Returns the string in `field`, up to [`TEXT_BYTES_MAX`].
    pub(super) fn text(&self, field: &str) -> Option<String> {
        let json = self.get(field)?.get();
        let text: String = if json.len() <= TEXT_BYTES_MAX {
            serde_json::from_str(json).ok()?
        } else {
            // A cut within an escape or a character does not parse.
            (TEXT_BYTES_MAX - ESCAPE_BYTES_MAX..TEXT_BYTES_MAX)
                .find_map(|end| serde_json::from_str(&[json.get(..end)?, "\""].concat()).ok())?
        };
        (!text.is_empty()).then_some(text)
    }
}

struct ObjectVisitor;

impl<'a> Visitor<'a> for ObjectVisitor {
    type Value = Object<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Object<'a>, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = map.next_entry()? {
            if fields.len() < FIELDS_MAX {
                fields.push(field);
            }
        }
        Ok(Object(fields))
    }
}
