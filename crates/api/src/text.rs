//! Finds text in a message body.

use std::collections::BTreeSet;

use memchr::{memchr, memchr_iter, memmem};

use crate::job;

/// The words that a summary of arguments has in place of PHP's notation.
const DECODED_WORDS: [&str; 5] = ["true", "false", "null", "reference", "encrypted"];

/// Whether `body` contains `text`, as stored or with its JSON escapes decoded. Python and PHP
/// escape every character outside ASCII by default, and PHP also escapes `/`.
pub(crate) fn contains(body: &[u8], text: &str) -> bool {
    memmem::find(body, text.as_bytes()).is_some()
        || (is_json(body)
            && memchr(b'\\', body).is_some()
            && memmem::find(&unescape(body), text.as_bytes()).is_some())
}

/// Whether `text` is in what lists derive from `body`: the job's name or the summary of its
/// arguments. A number must be complete, so `User#3` does not find `User#31`.
pub(crate) fn is_shown_for(body: &[u8], text: &str) -> bool {
    let is_digit = |character: char| character.is_ascii_digit();
    let has_text = |shown: String| {
        shown.match_indices(text).any(|(start, _)| {
            !(text.ends_with(is_digit) && shown[start + text.len()..].starts_with(is_digit))
        })
    };
    may_be_shown_for(body, text)
        && (job::long_summary_of(body).is_some_and(has_text)
            || job::name_of(body).is_some_and(has_text))
}

/// Returns those of the UUIDs `wanted` that a search for text would find in `body`. The cost does
/// not grow with their number.
pub(crate) fn find_uuids(body: &[u8], wanted: &BTreeSet<String>) -> Vec<String> {
    let mut found = BTreeSet::new();
    let mut search = |text: &[u8]| {
        // A UUID has 36 characters, and its first two hyphens are at the offsets 8 and 13.
        for hyphen in memchr_iter(b'-', text) {
            if let Some(start) = hyphen.checked_sub(8)
                && let Some(bytes) = text.get(start..start + 36)
                && bytes[13] == b'-'
                && let Ok(candidate) = str::from_utf8(bytes)
            {
                found.extend(wanted.get(candidate));
            }
        }
    };
    search(body);
    if is_json(body) && memmem::find(body, br"\u00").is_some() {
        search(&unescape(body));
    }
    if may_have_base64(body) {
        for shown in [job::long_summary_of(body), job::name_of(body)]
            .into_iter()
            .flatten()
        {
            search(shown.as_bytes());
        }
    }
    found.into_iter().cloned().collect()
}

fn is_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii_start(), [b'{' | b'[' | b'"', ..])
}

fn may_have_base64(body: &[u8]) -> bool {
    body.trim_ascii_start().starts_with(b"ey") || memmem::find(body, b"\"body\"").is_some()
}

/// Rules out most bodies without decoding them. Decoding changes the punctuation and keeps the
/// words, unless the body or its field `body` is in base64.
fn may_be_shown_for(body: &[u8], text: &str) -> bool {
    let has = |word: &str| memmem::find(body, word.as_bytes()).is_some();
    let mut words = text.split(|character: char| !character.is_ascii_alphanumeric());
    words.all(|word| has(word) || DECODED_WORDS.contains(&word)) || may_have_base64(body)
}

/// Decodes the escapes and keeps everything else, so that a text may span a name and its value.
fn unescape(mut rest: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(rest.len());
    while let Some(index) = memchr(b'\\', rest) {
        decoded.extend_from_slice(&rest[..index]);
        let (character, length) = decode_escape(&rest[index..]).unwrap_or(('\\', 1));
        decoded.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = &rest[index + length..];
    }
    decoded.extend_from_slice(rest);
    decoded
}

/// Returns the character of the escape at the start of `bytes`, and the length of the escape.
fn decode_escape(bytes: &[u8]) -> Option<(char, usize)> {
    let character = match *bytes.get(1)? {
        byte @ (b'"' | b'\\' | b'/') => char::from(byte),
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let units = bytes.as_chunks::<6>().0.iter().map_while(|escape| {
                let digits = str::from_utf8(escape.strip_prefix(b"\\u")?).ok()?;
                u16::from_str_radix(digits, 16).ok()
            });
            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, 6 * character.len_utf16()));
        }
    };
    Some((character, 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_uuids_are_found_where_each_is_found_as_text() {
        use base64::{Engine as _, engine::general_purpose::STANDARD};

        let uuid = |digit: u8| format!("0000000{digit}-aaaa-4bbb-8ccc-dddddddddddd");
        let wanted: BTreeSet<_> = (1..=3).map(uuid).collect();
        let job = format!(r#"{{"task": "pay", "args": ["{}"]}}"#, uuid(3));
        for (body, count) in [
            (uuid(1), 1),
            (format!("-é-{0}-{1} {0} {2}", uuid(2), uuid(1), uuid(4)), 2),
            (uuid(1)[..35].to_owned(), 0),
            (format!(r#"["{}"]"#, uuid(2).replace('-', r"\u002d")), 1),
            (STANDARD.encode(job), 1),
        ] {
            let body = body.as_bytes();
            let each = wanted
                .iter()
                .filter(|id| contains(body, id) || is_shown_for(body, id));
            let found = find_uuids(body, &wanted);
            assert!(found.iter().eq(each), "{found:?}");
            assert_eq!(found.len(), count);
        }
    }

    #[test]
    fn json_matches_as_stored_and_as_decoded() {
        let body = br#" {"name": "M\u00fcller \ud83d\ude00", "url": "a\/b \"c\"", "d": "\\u00e4 \ud83d \u12"#;
        for text in [
            r#""name": "Müller 😀""#,
            r"M\u00fc",
            r#"a/b "c""#,
            r"\ud83d \u12",
        ] {
            assert!(contains(body, text), "{text}");
        }
        assert!(!contains(body, "ä") && !contains(br"M\u00fcller", "Müller"));
    }
}
