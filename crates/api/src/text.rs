//! Finds text in a message body.

use memchr::{memchr, memmem};

use crate::job;

/// The words that a summary of arguments has in place of PHP's notation.
const DECODED_WORDS: [&str; 5] = ["true", "false", "null", "reference", "encrypted"];

/// Whether `body` contains `text`, as stored or with its JSON escapes decoded. Python and PHP
/// escape every character outside ASCII by default, and PHP also escapes `/`.
pub(crate) fn contains(body: &[u8], text: &str) -> bool {
    let is_json = matches!(body.trim_ascii_start(), [b'{' | b'[' | b'"', ..]);
    memmem::find(body, text.as_bytes()).is_some()
        || (is_json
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

/// Rules out most bodies without decoding them. Decoding changes the punctuation and keeps the
/// words, unless the body or its field `body` is in base64.
fn may_be_shown_for(body: &[u8], text: &str) -> bool {
    let has = |word: &str| memmem::find(body, word.as_bytes()).is_some();
    let mut words = text.split(|character: char| !character.is_ascii_alphanumeric());
    words.all(|word| has(word) || DECODED_WORDS.contains(&word))
        || body.trim_ascii_start().starts_with(b"ey")
        || has("\"body\"")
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
