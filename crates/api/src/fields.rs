//! Parsing and validation of individual values.

use std::{fmt, ops::RangeInclusive};

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error as _},
};
use serde_path_to_error::Segment;
use trellis_types::{JobId, TubeName};

use crate::{
    error::{Code, Problem},
    lenient::Object,
};

/// Parses the object in a request body or frame. The error names the invalid field.
pub fn parse_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, Problem> {
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    let parsed = serde_json::from_slice(json).map(|Object(object)| object);
    parsed.map_err(|error| {
        // Tracking the path allocates for each key, so only invalid requests pay for it.
        let mut tracked = serde_json::Deserializer::from_slice(json);
        match serde_path_to_error::deserialize::<_, Object<T>>(&mut tracked) {
            Err(error) => invalid_field(&error),
            Ok(_) => Problem::new(Code::Malformed, error.to_string()),
        }
    })
}

/// Converts a deserialization error to a [`Problem`].
///
/// The problem's `detail` has the full path of the value. Its `field` follows the convention of
/// range errors: it has no array indexes, and is the same for a single message and a batch.
pub(crate) fn invalid_field(error: &serde_path_to_error::Error<impl fmt::Display>) -> Problem {
    let message = error.inner().to_string();
    // For an unknown or missing field, `field` is only the last name of the path, as existing
    // clients expect.
    let is_unknown = message.starts_with("unknown field");
    if (is_unknown || message.starts_with("missing field"))
        && let Some(field) = message.split('`').nth(1)
    {
        // serde's path includes an unknown field, but ends at the parent of a missing one.
        let is_nested = error.path().iter().count() > usize::from(is_unknown);
        return if is_nested {
            Problem::malformed(field, error.to_string())
        } else {
            Problem::malformed(field, &message)
        };
    }
    let keys = error.path().iter().filter_map(|segment| match segment {
        Segment::Map { key } => Some(key.as_str()),
        _ => None,
    });
    match keys.collect::<Vec<_>>().join(".").as_str() {
        "" => Problem::new(Code::Malformed, message),
        field => Problem::malformed(
            field.strip_prefix("messages.").unwrap_or(field),
            error.to_string(),
        ),
    }
}

/// Identifies one delivery of a message, written as `41.1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LeaseId {
    /// The message.
    pub job: JobId,
    /// The number of the delivery, starting at 1.
    pub attempt: u32,
}

impl LeaseId {
    /// Parses the value of `field`.
    pub fn parse(field: &str, text: &str) -> Result<Self, Problem> {
        let parts = text.split_once('.');
        let parsed = parts.and_then(|(job, attempt)| {
            Some(Self {
                job: JobId(job.parse().ok()?),
                // A message that was never delivered cannot be settled.
                attempt: attempt.parse().ok().filter(|attempt| *attempt > 0)?,
            })
        });
        let detail = format!("invalid lease_id {text:?}; expected a value such as \"41.1\"");
        // Results are keyed by this text, so each lease must have only one spelling.
        let canonical = parsed.filter(|lease| lease.to_string() == text);
        canonical.ok_or_else(|| Problem::malformed(field, detail))
    }

    /// Extracts the lease from an SQS receipt handle, `JOB-ATTEMPT-CHECKSUM`. It does not verify
    /// the checksum, so the lease may belong to another queue or cluster.
    pub fn from_receipt_handle(handle: &str) -> Option<Self> {
        let mut parts = handle.split('-');
        Some(Self {
            job: JobId(parts.next()?.parse().ok()?),
            attempt: parts.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.job.0, self.attempt)
    }
}

/// Formats a message ID, such as `msg_41`.
pub fn message_id(job: JobId) -> String {
    format!("msg_{}", job.0)
}

/// Formats a message ID for SQS clients, some of which accept only UUIDs. The result is a version 8
/// UUID that contains 60 bits of `cluster`, followed by the job ID.
pub fn message_uuid(cluster: u64, job: JobId) -> String {
    format!(
        "{:08x}-{:04x}-8{:03x}-8{:03x}-{:012x}",
        cluster >> 32,
        cluster >> 16 & 0xffff,
        cluster >> 4 & 0xfff,
        job.0 >> 48 & 0xfff,
        job.0 & 0xffff_ffff_ffff
    )
}

fn job_from_uuid(id: &str) -> Option<JobId> {
    let (high, low) = id
        .get(18..)
        .filter(|_| id.len() == 36)?
        .strip_prefix("-8")?
        .split_once('-')?;
    let is_version_8 = id.get(13..15) == Some("-8") && high.len() == 3;
    let job = u64::from_str_radix(&[high, low].concat(), 16).ok();
    job.filter(|_| is_version_8).map(JobId)
}

/// Parses a message ID, with or without its `msg_` prefix, or in the form of [`message_uuid`].
pub fn parse_id(field: &str, id: &str) -> Result<JobId, Problem> {
    if let Some(job) = job_from_uuid(id) {
        return Ok(job);
    }
    let number = id.strip_prefix("msg_").unwrap_or(id);
    let malformed = || {
        Problem::malformed(
            field,
            format!("invalid message ID {id:?}; expected a value such as \"msg_41\""),
        )
    };
    number.parse().map(JobId).map_err(|_| malformed())
}

/// Whether `text` has the form of a UUID.
pub fn is_uuid(text: &str) -> bool {
    let is_hex = text
        .bytes()
        .all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
    is_hex && text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
}

/// Whether `text` could identify a job: by its ID, or by a framework's UUID.
pub fn is_job_reference(text: &str) -> bool {
    parse_id("id", text).is_ok() || is_uuid(text)
}

/// Parses a queue name.
pub fn parse_queue(field: &str, name: &str) -> Result<TubeName, Problem> {
    TubeName::parse(name.as_bytes()).map_err(|error| Problem::malformed(field, error.to_string()))
}

/// Returns `value`, or a problem that names `field` if it is outside the `allowed` range.
pub fn check_range<N: PartialOrd + std::fmt::Display>(
    field: &str,
    value: N,
    allowed: RangeInclusive<N>,
) -> Result<N, Problem> {
    if allowed.contains(&value) {
        return Ok(value);
    }
    let (min, max) = allowed.into_inner();
    let detail = format!("{field} must be an integer from {min} to {max}, but is {value}");
    Err(Problem::malformed(field, detail))
}

/// Checks the length of a string in bytes.
pub fn check_length(
    field: &str,
    text: &str,
    allowed: RangeInclusive<usize>,
) -> Result<(), Problem> {
    if allowed.contains(&text.len()) {
        return Ok(());
    }
    let (min, max) = allowed.into_inner();
    let detail = format!("{field} has {} bytes; expected {min} to {max}", text.len());
    Err(Problem::malformed(field, detail))
}

/// Deserializes a field that may be omitted. Unlike serde's default, it passes `null` on to `T`
/// instead of treating it as omitted.
pub(crate) fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(value).map(Some)
}

/// Deserializes an integer field that may be omitted but not `null`. Accepts `5.0`, which some
/// languages write for 5.
pub(crate) fn integer<'de, N: TryFrom<u64>, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<N>, D::Error> {
    Integer::deserialize(value).map(|Integer(number)| Some(number))
}

/// Like [`integer`], but treats `null` as omitted.
pub(crate) fn optional_integer<'de, N: TryFrom<u64>, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<N>, D::Error> {
    Ok(Option::deserialize(value)?.map(|Integer(number)| number))
}

/// An unsigned integer that may be written as a float without a fraction.
pub(crate) struct Integer<N>(pub(crate) N);

impl<'de, N: TryFrom<u64>> Deserialize<'de> for Integer<N> {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        let invalid = |number: &dyn std::fmt::Display| {
            D::Error::custom(format!("{number} is not an integer in the allowed range"))
        };
        let number = serde_json::Number::deserialize(value)?;
        // From 2^53 upward, a float no longer identifies a single integer.
        let float = number.as_f64().filter(|candidate| {
            candidate.fract() == 0.0 && (0.0..9_007_199_254_740_992.0).contains(candidate)
        });
        let integer = number.as_u64().or(float.map(|candidate| candidate as u64));
        let integer = integer.and_then(|integer| N::try_from(integer).ok());
        integer.map(Self).ok_or_else(|| invalid(&number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_of_a_message_id_is_optional() {
        assert_eq!(parse_id("id", "msg_41").expect("an id"), JobId(41));
        assert_eq!(parse_id("id", "41").expect("an id"), JobId(41));
        for invalid in [
            "",
            "msg_",
            "msg_-1",
            "msg_1.1",
            "job_1",
            "99999999999999999999999",
        ] {
            assert!(parse_id("id", invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn integers_may_be_written_as_floats() {
        let parse = |text| serde_json::from_str::<Integer<u32>>(text).map(|Integer(number)| number);
        assert_eq!(parse("5").expect("a number"), 5);
        assert_eq!(parse("5.0").expect("a number"), 5);
        assert!(serde_json::from_str::<Integer<u64>>("9007199254740991.0").is_ok());
        for invalid in [
            "5.5",
            "-1",
            "-0.5",
            "4294967296",
            "1e300",
            "\"5\"",
            "null",
            "true",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_lease_id_has_one_spelling() {
        let lease = LeaseId::parse("ack", "41.1").expect("a lease");
        assert_eq!((lease.job, lease.attempt), (JobId(41), 1));
        for invalid in [
            "41",
            "41.0",
            "41.",
            ".1",
            "41.1.1",
            "041.1",
            "+41.1",
            "msg_41.1",
            "41.5000000000",
        ] {
            assert!(LeaseId::parse("ack", invalid).is_err(), "{invalid}");
        }
    }
}
