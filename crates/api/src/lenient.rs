//! Lenient deserializers for the JSON that clients in other languages commonly produce.

use std::{collections::BTreeMap, fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{
        Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor,
        value::{MapAccessDeserializer, MapDeserializer},
    },
};

/// A value that must be written as an object. serde would also read a struct from an array, field
/// by field. An empty array is accepted, because PHP writes an empty object that way.
pub(crate) struct Object<T>(pub(crate) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        value.deserialize_any(ObjectVisitor(PhantomData)).map(Self)
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<T, A::Error> {
        match items.next_element::<IgnoredAny>()? {
            Some(_) => Err(A::Error::invalid_type(Unexpected::Seq, &self)),
            None => T::deserialize(MapDeserializer::new(std::iter::empty::<((), ())>())),
        }
    }
}

/// Treats `null` as an omitted field. Go writes it for an empty slice, and Java, C# and Python for
/// an unset field.
pub(crate) fn or_default<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(
    value: D,
) -> Result<T, D::Error> {
    Option::deserialize(value).map(Option::unwrap_or_default)
}

/// Deserializes an [`Object`].
pub(crate) fn object<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<T, D::Error> {
    Object::deserialize(value).map(|Object(object)| object)
}

/// Deserializes an [`Object`] for a field that may be omitted, but not `null`.
pub(crate) fn present_object<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<T>, D::Error> {
    object(value).map(Some)
}

/// Deserializes an array of [`Object`]s that may not be `null`.
pub(crate) fn present_objects<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<Vec<T>, D::Error> {
    let objects = Vec::<Object<T>>::deserialize(value)?;
    Ok(objects.into_iter().map(|Object(object)| object).collect())
}

/// Deserializes a map whose values are [`Object`]s.
pub(crate) fn objects_by_name<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    let objects = BTreeMap::<String, Object<T>>::deserialize(value)?.into_iter();
    Ok(objects
        .map(|(name, Object(object))| (name, object))
        .collect())
}

/// Deserializes an [`Object`] or `null`.
pub(crate) fn optional_object<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::<Object<T>>::deserialize(value)?.map(|Object(object)| object))
}

/// Deserializes an array of [`Object`]s, or `null`.
pub(crate) fn optional_objects<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<Vec<T>>, D::Error> {
    let objects = Option::<Vec<Object<T>>>::deserialize(value)?;
    Ok(objects.map(|objects| objects.into_iter().map(|Object(object)| object).collect()))
}

/// Like [`optional_objects`], but `null` yields an empty list.
pub(crate) fn objects<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<Vec<T>, D::Error> {
    optional_objects(value).map(Option::unwrap_or_default)
}

/// Deserializes an error text or `null`. Truncating a string in JavaScript can leave half a
/// surrogate pair, which becomes replacement characters.
pub(crate) fn optional_text<'de, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<String>, D::Error> {
    Ok(Option::<LossyText>::deserialize(value)?.map(|LossyText(text)| text))
}

/// Like [`optional_text`], but `null` yields an empty string.
pub(crate) fn text<'de, D: Deserializer<'de>>(value: D) -> Result<String, D::Error> {
    optional_text(value).map(Option::unwrap_or_default)
}

struct LossyText(String);

impl<'de> Deserialize<'de> for LossyText {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        // serde_json allows unpaired surrogates only in strings that are read as bytes.
        value.deserialize_bytes(TextVisitor).map(Self)
    }
}

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<String, E> {
        Ok(String::from_utf8_lossy(bytes).into_owned())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }
}
