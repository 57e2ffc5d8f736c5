//! Makes the start of a body parsable, so that the job's name and ID can be read from it.

use base64::{Engine as _, engine::general_purpose::STANDARD};

/// A shorter string is dropped if it is cut, so that part of an ID never passes for an ID. JSON
/// needs up to six bytes for one byte of text, and names and IDs have at most 200.
const CUT_STRING_BYTES_MIN: usize = 2_048;

/// Returns a body with the fields that `prefix` contains. Use it only for the job's name and ID.
pub fn close_prefix(prefix: &[u8]) -> Vec<u8> {
    match prefix.trim_ascii_start() {
        json @ [b'{', ..] => close_json(json),
        encoded @ [b'e', b'y', ..] => {
            let decoded = STANDARD.decode(&encoded[..encoded.len() / 4 * 4]);
            close_json(&decoded.unwrap_or_default())
        }
        other => other.to_vec(),
    }
}

/// Cuts `json` at the last possible place, and closes what is open there.
fn close_json(json: &[u8]) -> Vec<u8> {
    let mut brackets = Vec::new();
    let mut string_start: Option<usize> = None;
    let mut is_escaped = false;
    // The length to keep, and the quote that it needs.
    let mut cut = (0, "");
    for (index, &byte) in json.iter().enumerate() {
        match (string_start, byte) {
            (Some(_), _) if is_escaped => is_escaped = false,
            (Some(_), b'\\') => is_escaped = true,
            (Some(_), b'"') => string_start = None,
            (Some(start), _) => {
                // Other bytes may be within a character or a Unicode escape.
                let starts_character = byte.is_ascii() && !byte.is_ascii_hexdigit();
                if starts_character && index - start >= CUT_STRING_BYTES_MIN {
                    cut = (index, "\"");
                }
            }
            (None, b'"') => string_start = Some(index),
            (None, b',') => cut = (index, ""),
            (None, b'{' | b'[') => {
                brackets.push(if byte == b'{' { b'}' } else { b']' });
                cut = (index + 1, "");
            }
            (None, b'}' | b']') => {
                brackets.pop();
                cut = (index + 1, "");
            }
            (None, _) => {}
        }
    }
    let (end, quote) = cut;
    brackets.reverse();
    [&json[..end], quote.as_bytes(), brackets.as_slice()].concat()
}
