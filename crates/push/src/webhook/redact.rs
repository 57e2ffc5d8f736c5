//! Keeps credentials out of logs and errors. The path and query of a webhook URL often contain a
//! key, as do custom headers. Error pages repeat them, and anyone who may read a queue sees its
//! errors.
//!
//! A receiver may repeat only a part of a secret, change its case or escape it. Texts are therefore
//! compared by their *letters*: the letters and digits that remain after decoding, in lowercase.
//! `Ab+c/1`, `ab%2Bc%2F1` and `Ab+c\/1` all have the letters `abc1`.

#[cfg(test)]
mod tests;

use std::{collections::HashSet, ops::Range};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use reqwest::Url;

use super::headers::Headers;

/// This many consecutive letters of a secret are redacted wherever they occur.
const RUN_LETTERS: usize = 8;
/// A shorter part of a secret is redacted only as a whole word, and only if it has this many
/// letters. Otherwise the path `/v1/in` would garble every text.
const WORD_LETTERS_MIN: usize = 4;
/// What separates the parts of a path, a query or a header's value.
const SEPARATORS: [char; 7] = ['/', '&', '=', ';', ':', ',', ' '];
/// Words that many URLs and headers contain, and that errors need.
const COMMON_WORDS: [&str; 7] = [
    "basic", "bearer", "hook", "hooks", "token", "webhook", "webhooks",
];
const MARKER: &str = "[redacted]";

/// An absolute or relative URL without its user name, password, query and fragment.
fn url_without_credentials(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or_default();
    let Some((scheme, rest)) = url.split_once("//") else {
        return url.to_owned();
    };
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority.rfind('@').map_or(0, |at| at + 1);
    format!("{scheme}//{}", &rest[host..])
}

/// Returns the target of a redirect, without its own credentials and those of the request.
pub(super) fn location_text(location: &str, url: &Url, headers: &Headers) -> String {
    redact(&url_without_credentials(location), url, headers)
}

/// Converts a response body to text, without the request's path, query and custom headers.
pub(super) fn response_text(body: &[u8], url: &Url, headers: &Headers) -> String {
    if body.is_empty() {
        return String::new();
    }
    redact(&String::from_utf8_lossy(body), url, headers)
}

/// Reduces a delivery error to its HTTP status, if it has one. The rest is text from the receiver,
/// which is not logged.
pub(super) fn for_log(error: &str) -> &str {
    match error.split_once(':') {
        Some((status, _)) if status.starts_with("HTTP ") => status,
        _ => error,
    }
}

fn redact(text: &str, url: &Url, headers: &Headers) -> String {
    let mut is_secret = vec![false; text.len()];
    for range in find_secrets(text, &secret_parts(url, headers)) {
        is_secret[range].fill(true);
    }
    // The whole path and the whole query are recognizable, however few letters they have.
    let path = url.path().trim_end_matches('/');
    for target in [path, url.query().unwrap_or_default()] {
        if target.len() > 1 {
            let slash = usize::from(target.starts_with('/'));
            for (start, _) in text.match_indices(target) {
                is_secret[start + slash..start + target.len()].fill(true);
            }
        }
    }
    let mut redacted = String::new();
    for (index, character) in text.char_indices() {
        if !is_secret[index] {
            redacted.push(character);
        } else if index == 0 || !is_secret[index - 1] {
            redacted.push_str(MARKER);
        }
    }
    redacted
}

/// Returns the letters of each secret of a request, and of each of its parts.
fn secret_parts(url: &Url, headers: &Headers) -> Vec<Vec<char>> {
    let mut secrets = vec![url.path().to_owned()];
    secrets.extend(url.query().map(str::to_owned));
    for (_, value) in headers.iter() {
        secrets.push(value.to_owned());
        if let Some((scheme, encoded)) = value.split_once(' ')
            && scheme.eq_ignore_ascii_case("basic")
            && let Ok(login) = STANDARD.decode(encoded.trim())
        {
            secrets.push(String::from_utf8_lossy(&login).into_owned());
        }
    }
    secrets
        .iter()
        .flat_map(|secret| secret.split(SEPARATORS).chain([secret.as_str()]))
        .map(|part| Letters::of(part).letters)
        .filter(|letters| letters.len() >= WORD_LETTERS_MIN)
        .collect()
}

/// Returns the ranges of `text` that repeat one of `parts`. They may overlap.
fn find_secrets(text: &str, parts: &[Vec<char>]) -> Vec<Range<usize>> {
    let mut wanted: HashSet<&[char]> = parts
        .iter()
        .flat_map(|part| part.windows(part.len().min(RUN_LETTERS)))
        .collect();
    for word in COMMON_WORDS {
        wanted.remove(Letters::of(word).letters.as_slice());
    }
    let Letters { letters, sources } = Letters::of(text);
    let is_boundary = |index: usize| {
        index == 0 || index == letters.len() || sources[index - 1].end != sources[index].start
    };
    let mut found = Vec::new();
    for start in 0..letters.len() {
        for end in start + WORD_LETTERS_MIN..=letters.len().min(start + RUN_LETTERS) {
            let may_match = end - start == RUN_LETTERS || (is_boundary(start) && is_boundary(end));
            if may_match && wanted.contains(&letters[start..end]) {
                found.push(sources[start].start..sources[end - 1].end);
            }
        }
    }
    found
}

/// The letters of a text.
#[derive(Default)]
struct Letters {
    letters: Vec<char>,
    /// For each letter, the bytes of the text that encode it.
    sources: Vec<Range<usize>>,
}

impl Letters {
    fn of(text: &str) -> Self {
        let mut found = Self::default();
        let mut rest = text;
        while let Some((character, after)) = decode_character(rest) {
            if character.is_alphanumeric() {
                let lowercase = character.to_lowercase().next();
                found.letters.push(lowercase.unwrap_or(character));
                let source = text.len() - rest.len()..text.len() - after.len();
                found.sources.push(source);
            }
            rest = after;
        }
        found
    }
}

/// Splits off the first character, which may be escaped as in a URL, in JSON or in HTML.
fn decode_character(text: &str) -> Option<(char, &str)> {
    let mut characters = text.chars();
    let first = characters.next()?;
    let rest = characters.as_str();
    let escaped = match first {
        '%' => decode_percent(text),
        '\\' => rest.strip_prefix('u').and_then(|rest| {
            let (code, rest) = split_hex(rest, 4)?;
            Some((char::from_u32(code)?, rest))
        }),
        // Error pages use entities only for punctuation, so it does not matter which one this is.
        '&' => skip_entity(rest).map(|rest| (first, rest)),
        _ => None,
    };
    Some(escaped.unwrap_or((first, rest)))
}

/// Decodes one character of up to four bytes. A URL inside another is encoded twice, so `%252F` is
/// also a slash.
fn decode_percent(mut text: &str) -> Option<(char, &str)> {
    let mut bytes = Vec::new();
    while bytes.len() < 4 {
        let digits = text.strip_prefix('%')?;
        let inner = digits
            .strip_prefix("25")
            .and_then(|rest| split_hex(rest, 2));
        let (byte, rest) = inner.or_else(|| split_hex(digits, 2))?;
        bytes.push(u8::try_from(byte).ok()?);
        if let Ok(decoded) = str::from_utf8(&bytes) {
            return Some((decoded.chars().next()?, rest));
        }
        text = rest;
    }
    None
}

fn split_hex(text: &str, digits: usize) -> Option<(u32, &str)> {
    let (number, rest) = text.split_at_checked(digits)?;
    Some((u32::from_str_radix(number, 16).ok()?, rest))
}

/// Returns what follows an HTML entity, given the text after its ampersand.
fn skip_entity(text: &str) -> Option<&str> {
    let rest = match text.strip_prefix('#') {
        Some(number) => {
            let digits = number.strip_prefix('x').unwrap_or(number);
            digits.trim_start_matches(|digit: char| digit.is_ascii_hexdigit())
        }
        None => ["amp", "apos", "gt", "lt", "quot"]
            .into_iter()
            .find_map(|name| text.strip_prefix(name))?,
    };
    rest.strip_prefix(';')
}
