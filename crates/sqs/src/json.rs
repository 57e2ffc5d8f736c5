//! Parses requests and checks their parameters.

use std::ops::RangeInclusive;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::error::{Kind, Result, invalid, missing};

/// The maximum number of JSON values in a request, far more than a valid one has. Each parsed value
/// takes many times its encoded size in memory.
pub(crate) const VALUES_MAX: usize = 2_000;

/// `serde_json` parses the string under this key as JSON, whose values `VALUES_MAX` would not
/// limit.
const RAW_VALUE_KEY: &str = "$serde_json::private::RawValue";

/// The response of an action that returns nothing.
#[derive(Serialize)]
pub(crate) struct Empty {}

pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    let body = match body.trim_ascii() {
        b"" => b"{}",
        body => body,
    };
    if !body.starts_with(b"{") {
        return Err(Kind::SerializationException.error("the request must be a JSON object"));
    }
    if body.len() > VALUES_MAX && count_values(body) > VALUES_MAX {
        return Err(invalid(format!(
            "the request has more than {VALUES_MAX} JSON values"
        )));
    }
    if body.len() > VALUES_MAX && has_raw_value_key(body) {
        return Err(invalid(format!("unknown field `{RAW_VALUE_KEY}`")));
    }
    // A member that is null counts as absent. Few clients send one, so only a request that fails is
    // parsed twice.
    let parsed = serde_json::from_slice(body).or_else(|error| {
        let mut request = serde_json::from_slice(body).unwrap_or_default();
        if remove_nulls(&mut request) {
            serde_json::from_value(request)
        } else {
            Err(error)
        }
    });
    parsed.map_err(|error| {
        let text = error.to_string();
        if let Some(field) = text
            .strip_prefix("missing field `")
            .and_then(|rest| rest.split('`').next())
        {
            missing(field)
        } else if text.starts_with("unknown field") {
            invalid(text)
        } else if text.starts_with("lone leading surrogate")
            || text.starts_with("unexpected end of hex escape")
        {
            Kind::InvalidMessageContents.error("the request contains an unpaired surrogate")
        } else {
            Kind::SerializationException.error(text)
        }
    })
}

fn has_raw_value_key(json: &[u8]) -> bool {
    let is_key = |rest: &[u8]| {
        let mut strings = serde_json::Deserializer::from_slice(rest).into_iter::<String>();
        matches!(strings.next(), Some(Ok(key)) if key == RAW_VALUE_KEY)
    };
    // The key has this meaning only as the first of an object.
    (json
        .split(|byte| *byte == b'{')
        .map(<[u8]>::trim_ascii_start))
    .filter(|rest| rest.starts_with(b"\"$") || rest.starts_with(br#""\u0024"#))
    .any(is_key)
}

/// Removes the null members of all objects, and returns whether there were any.
fn remove_nulls(value: &mut Value) -> bool {
    let remove_within = |found, value| remove_nulls(value) || found;
    match value {
        Value::Object(members) => {
            let count = members.len();
            members.retain(|_, member| !member.is_null());
            let found = members.len() < count;
            members.values_mut().fold(found, remove_within)
        }
        Value::Array(items) => items.iter_mut().fold(false, remove_within),
        _ => false,
    }
}

/// Estimates the number of JSON values, by counting the commas and opening brackets outside of
/// strings.
fn count_values(json: &[u8]) -> usize {
    let (mut count, mut in_string, mut bytes) = (0, false, json.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            b'"' => in_string = !in_string,
            b',' | b'{' | b'[' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Checks the range of an optional parameter.
pub(crate) fn within(
    name: &str,
    value: Option<i64>,
    allowed: RangeInclusive<u32>,
) -> Result<Option<u32>> {
    let check = |value: i64| {
        let checked = u32::try_from(value)
            .ok()
            .filter(|value| allowed.contains(value));
        checked.ok_or_else(|| {
            invalid(format!(
                "{name} is {value}; expected {} to {}",
                allowed.start(),
                allowed.end()
            ))
        })
    };
    value.map(check).transpose()
}
