//! Embeds users' JSON in a response. A client that cannot parse one body would lose the whole
//! response, including the lease IDs of other messages.

use std::{borrow::Cow, ops::RangeInclusive};

use serde_json::value::RawValue;

const HIGH_SURROGATES: RangeInclusive<u16> = 0xD800..=0xDBFF;
const LOW_SURROGATES: RangeInclusive<u16> = 0xDC00..=0xDFFF;

/// The escape of U+FFFD. It is as long as the escapes that it replaces.
const REPLACEMENT: &str = r"\ufffd";

/// The deepest nesting of an embedded body. PHP's parser stops at 512 levels, including the levels
/// of the surrounding response, and Python's parser stops at about 1,000.
const DEPTH_MAX: usize = 500;

/// JSON that common parsers accept.
#[derive(Debug)]
pub struct Embedded {
    /// The text, without the whitespace around it.
    pub json: Box<RawValue>,
    /// Whether half of a surrogate pair was replaced. The response then needs the exact bytes too.
    pub is_altered: bool,
}

/// Prepares `bytes` for a response. Returns `None` if they are not JSON or are nested too deeply.
pub fn embed(bytes: &[u8]) -> Option<Embedded> {
    if is_too_deep(bytes) {
        return None;
    }
    let exact: &RawValue = serde_json::from_slice(bytes).ok()?;
    Some(match replace_half_pairs(exact.get()) {
        Cow::Borrowed(_) => Embedded {
            json: exact.to_owned(),
            is_altered: false,
        },
        Cow::Owned(replaced) => Embedded {
            json: RawValue::from_string(replaced).ok()?,
            is_altered: true,
        },
    })
}

/// Replaces each unpaired surrogate escape in valid JSON. JavaScript writes one when it cuts an
/// emoji in two, as in `"Thanks \ud83d"`, and PHP, Ruby and jq refuse it.
fn replace_half_pairs(json: &str) -> Cow<'_, str> {
    let mut result = Cow::Borrowed(json);
    // Fast path: a substring search is much faster than visiting every escape.
    if !json.contains(r"\ud") && !json.contains(r"\uD") {
        return result;
    }
    let is_in = |range: RangeInclusive<u16>, start: usize| {
        code_unit_at(json, start).is_some_and(|unit| range.contains(&unit))
    };
    let mut next = 0;
    for (start, _) in json.match_indices('\\') {
        if start < next {
            continue;
        }
        let end = start + REPLACEMENT.len();
        if is_in(HIGH_SURROGATES, start) && is_in(LOW_SURROGATES, end) {
            next = end + REPLACEMENT.len();
        } else if is_in(HIGH_SURROGATES, start) || is_in(LOW_SURROGATES, start) {
            result.to_mut().replace_range(start..end, REPLACEMENT);
        } else {
            // The escaped character may be another backslash.
            next = start + 2;
        }
    }
    result
}

/// Reads the escape `\uXXXX` at `start`.
fn code_unit_at(json: &str, start: usize) -> Option<u16> {
    let escape = json.get(start..start + REPLACEMENT.len())?;
    u16::from_str_radix(escape.strip_prefix(r"\u")?, 16).ok()
}

/// Returns whether `json` has more than [`DEPTH_MAX`] levels. It does not validate the text.
fn is_too_deep(json: &[u8]) -> bool {
    // Fast path: almost every body has too few opening brackets to exceed the limit. Counting them
    // is much faster than tracking which ones are inside strings.
    if json
        .iter()
        .filter(|byte| matches!(byte, b'[' | b'{'))
        .count()
        <= DEPTH_MAX
    {
        return false;
    }
    let (mut depth, mut is_in_string, mut is_escaped) = (0, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            b'[' | b'{' if depth == DEPTH_MAX => return true,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_escaped_backslash_starts_no_escape() {
        let json = r#"["\\ud83d","\uD83D\uDE00",12345678901234567890123]"#;
        let embedded = embed(json.as_bytes()).expect("JSON");
        assert_eq!((embedded.json.get(), embedded.is_altered), (json, false));
    }

    proptest! {
        #[test]
        fn any_string_is_embedded_as_a_lossy_decoder_reads_it(
            units in prop::collection::vec(
                prop_oneof![0xD7FE..=0xD801_u16, 0xDBFE..=0xDC01_u16, 0xDFFE..=0xE001_u16, Just(0x5C)],
                0..8,
            ),
        ) {
            let escape = |unit: &u16| match unit {
                0x5C => r"\\".to_owned(),
                _ => format!(r"\u{unit:04x}"),
            };
            let json = format!("\"{}\"", units.iter().map(escape).collect::<String>());
            let embedded = embed(json.as_bytes()).expect("JSON");
            let text: String = serde_json::from_str(embedded.json.get()).expect("a valid string");
            prop_assert_eq!(text, String::from_utf16_lossy(&units));
            prop_assert_eq!(embedded.is_altered, String::from_utf16(&units).is_err());
        }
    }

    #[test]
    fn only_open_brackets_outside_strings_count() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        for (json, expected) in [
            (nested(DEPTH_MAX + 1), true),
            (format!("[{0},{0}]", nested(DEPTH_MAX - 1)), false),
            (format!(r#""\"{}""#, nested(2_000)), false),
            (format!(r#"["\\",{}]"#, nested(DEPTH_MAX)), true),
        ] {
            assert_eq!(is_too_deep(json.as_bytes()), expected, "{json}");
        }
    }
}
