//! Objects whose fields may be omitted, to change only some settings.
//!
//! [`patch!`] derives the parsing, the range checks and the schema from one line for each setting.
//! Parsing does not check the ranges, so that a client can read the values of a later release.

use std::ops::RangeInclusive;

use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::Value;

use crate::{
    error::Problem,
    fields::{Integer, check_range},
};

/// The allowed values of an integer setting.
pub(crate) type Range = RangeInclusive<u64>;

/// The type of a field of a [`patch!`].
pub(crate) trait Setting: DeserializeOwned {
    fn parse<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        Self::deserialize(value)
    }

    /// Checks an integer against `allowed`, or the fields of an object against their own ranges.
    /// `path` names the value in an error, and is empty for the outermost object.
    fn check(&self, _path: &str, _allowed: Option<Range>) -> Result<(), Problem> {
        Ok(())
    }

    /// Adds the ranges of an object's fields to the `schemas` of the OpenAPI document.
    fn describe(_schemas: &mut Value) {}
}

impl Setting for bool {}
impl Setting for String {}

macro_rules! integer_settings {
    ($($integer:ty),*) => {$(
        impl Setting for $integer {
            fn parse<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
                Integer::deserialize(value).map(|Integer(number)| number)
            }

            fn check(&self, path: &str, allowed: Option<Range>) -> Result<(), Problem> {
                allowed.map_or(Ok(()), |range| check_range(path, u64::from(*self), range).map(drop))
            }
        }
    )*};
}
integer_settings!(u32, u64);

/// A setting that `null` removes.
impl<T: Setting> Setting for Option<T> {
    fn parse<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(transparent, bound = "")]
        struct Parsed<T: Setting>(#[serde(deserialize_with = "T::parse")] T);

        Ok(Option::deserialize(value)?.map(|Parsed(setting)| setting))
    }

    fn check(&self, path: &str, allowed: Option<Range>) -> Result<(), Problem> {
        self.as_ref()
            .map_or(Ok(()), |value| value.check(path, allowed))
    }

    fn describe(schemas: &mut Value) {
        T::describe(schemas);
    }
}

/// Parses a field that is not omitted. Only an `Option` accepts `null`.
pub(crate) fn given<'de, T: Setting, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<T>, D::Error> {
    T::parse(value).map(Some)
}

/// Adds a range to the schema of an integer.
pub(crate) fn describe_range(schema: &mut Value, allowed: Range) {
    schema["minimum"] = (*allowed.start()).into();
    schema["maximum"] = (*allowed.end()).into();
}

/// Defines a struct with a field `Option<TYPE>` for each `NAME: TYPE` or `NAME: TYPE = RANGE`, and
/// implements [`Setting`] for it. A field is `None` if the setting is omitted.
macro_rules! patch {
    (
        $(#[$($attribute:tt)*])*
        pub struct $name:ident {
            $($(#[$($field_attribute:tt)*])* $field:ident: $type:ty $(= $range:expr)?,)*
        }
    ) => {
        #[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize, utoipa::ToSchema)]
        #[serde(deny_unknown_fields)]
        $(#[$($attribute)*])*
        pub struct $name {$(
            $(#[$($field_attribute)*])*
            #[serde(default, deserialize_with = "crate::patch::given")]
            #[serde(skip_serializing_if = "Option::is_none")]
            #[schema(value_type = $type, required = false)]
            pub $field: Option<$type>,
        )*}

        impl $name {
            /// The names of the fields, in the order of their declaration.
            pub const FIELDS: &[&str] = &[$(stringify!($field)),*];
        }

        impl $crate::patch::Setting for $name {
            fn parse<'de, D: serde::Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
                $crate::lenient::object(value)
            }

            fn check(&self, path: &str, _: Option<$crate::patch::Range>) -> Result<(), Problem> {
                $(if let Some(value) = &self.$field {
                    let path = format!("{path}.{}", stringify!($field));
                    value.check(path.trim_start_matches('.'), None$(.or(Some($range)))?)?;
                })*
                Ok(())
            }

            fn describe(schemas: &mut serde_json::Value) {$(
                $($crate::patch::describe_range(
                    &mut schemas[stringify!($name)]["properties"][stringify!($field)],
                    $range,
                );)?
                <$type>::describe(schemas);
            )*}
        }
    };
}
pub(crate) use patch;
