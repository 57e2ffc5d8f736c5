//! JSON Pointers (RFC 6901), and the search for their values in a body.
//!
//! The results are part of the replicated state, so no JSON library computes them: an upgrade of it
//! could make replicas disagree. The search takes linear time, has no recursion, and stops at
//! the last value that it needs.

use std::borrow::Cow;

use trellis_types::limits;

/// The search first examines only this many bytes of a body. If the values are near the start, the
/// rest of a large body need not be validated. [`JsonDialect::Strict`] never reads further.
const FIRST_PASS_BYTES: usize = 128 * 1024;
const STRICT_DEPTH_MAX: usize = 64;
/// Python writes these numbers by default, although JSON does not have them.
pub(super) const NON_FINITE: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

/// The variant of JSON that a body must be written in for pointers to find values in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonDialect {
    /// RFC 8259, up to 128 KiB and 64 levels of nesting. This applies below feature level 6.
    Strict,
    /// Like `Strict`, but also accepts a byte order mark, non-finite numbers and unpaired
    /// surrogates. The limits are [`limits::POINTER_SCAN_BYTES_MAX`] and
    /// [`limits::POINTER_DEPTH_MAX`].
    Common,
}

/// A JSON Pointer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pointer {
    text: String,
    tokens: Vec<String>,
}

impl Pointer {
    /// Returns `None` if `text` is not a JSON Pointer.
    pub fn parse(text: &str) -> Option<Self> {
        let mut tokens = text.split('/');
        let mut escapes = text.split('~').skip(1);
        let is_valid =
            tokens.next() == Some("") && escapes.all(|rest| rest.starts_with(['0', '1']));
        is_valid.then(|| Self {
            text: text.to_owned(),
            tokens: (tokens.map(|token| token.replace("~1", "/").replace("~0", "~"))).collect(),
        })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }
}

/// An object or array that has begun and not ended.
struct Container<'a> {
    /// The input from its opening bracket on.
    start: &'a str,
    /// The pointers that lead to it or into it, as bits.
    pointers: u32,
    /// The index of its next member.
    index: usize,
}

/// Returns the JSON text of each pointer's value. A pointer finds nothing if the body is not valid
/// JSON up to the end of its value, or exceeds a limit before that. Of duplicate names, the first
/// counts. Pointers after the 32nd, and the empty one, find nothing.
pub fn find_values<'a>(
    body: &'a [u8],
    pointers: &[&Pointer],
    dialect: JsonDialect,
) -> Vec<Option<&'a str>> {
    let is_common = dialect == JsonDialect::Common;
    let body = body
        .strip_prefix("\u{feff}".as_bytes())
        .filter(|_| is_common)
        .unwrap_or(body);
    let mut values = vec![None; pointers.len()];
    let mut search = |bytes_max| scan(valid_text(body, bytes_max), pointers, dialect, &mut values);
    let is_complete = search(FIRST_PASS_BYTES).is_some();
    if !is_complete && is_common && body.len() > FIRST_PASS_BYTES {
        search(limits::POINTER_SCAN_BYTES_MAX);
    }
    values
}

/// Returns the longest prefix of `body` that is valid UTF-8 and has at most `bytes_max` bytes.
fn valid_text(body: &[u8], bytes_max: usize) -> &str {
    let start = body.get(..bytes_max).unwrap_or(body);
    std::str::from_utf8(start)
        .ok()
        .or_else(|| Some(start.utf8_chunks().next()?.valid()))
        .unwrap_or_default()
}

/// Returns `None` when the input ends or is invalid.
fn scan<'a>(
    mut rest: &'a str,
    pointers: &[&Pointer],
    dialect: JsonDialect,
    values: &mut [Option<&'a str>],
) -> Option<()> {
    let depth_max = match dialect {
        JsonDialect::Strict => STRICT_DEPTH_MAX,
        JsonDialect::Common => limits::POINTER_DEPTH_MAX,
    };
    let bits = || std::iter::successors(Some(1_u32), |bit| bit.checked_mul(2));
    let select = |among: u32, test: &dyn Fn(&Pointer) -> bool| {
        let selected = bits().zip(pointers);
        let selected = selected.filter(|(bit, pointer)| among & bit != 0 && test(pointer));
        selected.fold(0, |all, (bit, _)| all | bit)
    };
    let mut wanted = select(u32::MAX, &|pointer| !pointer.tokens.is_empty());
    // The pointers that lead to the next value or into it.
    let mut current = wanted;
    let mut stack: Vec<Container<'a>> = Vec::new();
    while wanted != 0 {
        let start = skip_whitespace(rest);
        let mut ended = None;
        if let Some(inside) = start.strip_prefix(['{', '[']) {
            if stack.len() == depth_max {
                return None;
            }
            stack.push(Container {
                start,
                pointers: current,
                index: 0,
            });
            rest = inside;
        } else {
            rest = skip_scalar(start, dialect)?;
            ended = Some((start, current));
        }
        loop {
            if let Some((start, matching)) = ended.filter(|(_, matching)| *matching != 0) {
                let found = select(matching & wanted, &|pointer| {
                    pointer.tokens.len() == stack.len()
                });
                for (_, value) in bits().zip(&mut *values).filter(|(bit, _)| found & bit != 0) {
                    *value = Some(prefix(start, rest));
                }
                wanted &= !matching;
            }
            rest = skip_whitespace(rest);
            let closing = if stack.last()?.start.starts_with('{') {
                '}'
            } else {
                ']'
            };
            let Some(after) = rest.strip_prefix(closing) else {
                break;
            };
            rest = after;
            ended = stack
                .pop()
                .map(|container| (container.start, container.pointers));
        }
        let depth = stack.len().checked_sub(1)?;
        let container = stack.last_mut()?;
        if container.index > 0 {
            rest = skip_whitespace(rest.strip_prefix(',')?);
        }
        let candidates = container.pointers & wanted;
        let name = if container.start.starts_with('{') {
            let after = skip_string(rest)?;
            let literal = prefix(rest, after);
            rest = skip_whitespace(after).strip_prefix(':')?;
            (candidates != 0).then(|| decode_string(literal)).flatten()
        } else {
            (candidates != 0).then(|| container.index.to_string().into())
        };
        container.index = container.index.saturating_add(1);
        current = name.map_or(0, |name| {
            select(candidates, &|pointer| {
                pointer
                    .tokens
                    .get(depth)
                    .is_some_and(|token| *token == name)
            })
        });
    }
    Some(())
}

/// Returns the part of `text` that precedes its suffix `rest`.
fn prefix<'a>(text: &'a str, rest: &str) -> &'a str {
    text.get(..text.len().saturating_sub(rest.len()))
        .unwrap_or_default()
}

/// Returns `rest`, which is a suffix of `text`, as text.
fn suffix<'a>(text: &'a str, rest: &[u8]) -> Option<&'a str> {
    text.get(text.len().checked_sub(rest.len())?..)
}

fn skip_whitespace(text: &str) -> &str {
    text.trim_start_matches([' ', '\t', '\n', '\r'])
}

fn skip_scalar(text: &str, dialect: JsonDialect) -> Option<&str> {
    if text.starts_with('"') {
        return skip_string(text);
    }
    let after_word = ["true", "false", "null"]
        .into_iter()
        .find_map(|word| text.strip_prefix(word));
    // Without a delimiter, a number could have been cut short.
    after_word
        .or_else(|| skip_number(text))
        .or_else(|| match dialect {
            JsonDialect::Strict => None,
            JsonDialect::Common => NON_FINITE
                .into_iter()
                .find_map(|word| text.strip_prefix(word)),
        })
        .filter(|rest| rest.starts_with([',', ']', '}', ' ', '\t', '\n', '\r']))
}

fn skip_number(text: &str) -> Option<&str> {
    fn skip_digits(text: &str) -> Option<&str> {
        let rest = text.trim_start_matches(|character: char| character.is_ascii_digit());
        (rest.len() < text.len()).then_some(rest)
    }
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let mut rest = unsigned
        .strip_prefix('0')
        .or_else(|| skip_digits(unsigned))?;
    if let Some(fraction) = rest.strip_prefix('.') {
        rest = skip_digits(fraction)?;
    }
    match rest.strip_prefix(['e', 'E']) {
        Some(exponent) => skip_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent)),
        None => Some(rest),
    }
}

fn skip_string(text: &str) -> Option<&str> {
    let mut rest = text.as_bytes().strip_prefix(b"\"")?;
    loop {
        match skip_unescaped(rest)? {
            [b'"', after @ ..] => return suffix(text, after),
            other => (_, rest) = read_escape(other)?,
        }
    }
}

/// Skips to the next quote, backslash or control character, eight bytes at a time.
fn skip_unescaped(mut rest: &[u8]) -> Option<&[u8]> {
    let repeat = |byte| u64::from_le_bytes([byte; 8]);
    // Sets the high bit of the first byte that is below `limit`, and of none before it.
    let below = |word: u64, limit| word.wrapping_sub(repeat(limit)) & !word & repeat(0x80);
    while let Some((chunk, after)) = rest.split_first_chunk() {
        let word = u64::from_le_bytes(*chunk);
        match below(word ^ repeat(b'"'), 1) | below(word ^ repeat(b'\\'), 1) | below(word, b' ') {
            0 => rest = after,
            found => return rest.get(usize::try_from(found.trailing_zeros() / 8).ok()?..),
        }
    }
    let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | ..b' ');
    rest.get(rest.iter().position(is_special)?..)
}

/// Returns the UTF-16 code unit of the escape sequence at the start of `text`, and the remainder.
fn read_escape(text: &[u8]) -> Option<(u16, &[u8])> {
    let [b'\\', letter, rest @ ..] = text else {
        return None;
    };
    let unit = match letter {
        b'"' | b'\\' | b'/' => *letter,
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'u' => {
            let (digits, rest) = rest.split_first_chunk::<4>()?;
            let unit = digits.iter().try_fold(0, |unit, digit| {
                Some(unit << 4 | char::from(*digit).to_digit(16)?)
            });
            return Some((unit?.try_into().ok()?, rest));
        }
        _ => return None,
    };
    Some((unit.into(), rest))
}

/// Decodes a valid string literal. Returns `None` if it has an unpaired surrogate.
pub(super) fn decode_string(literal: &str) -> Option<Cow<'_, str>> {
    let mut rest = literal.strip_prefix('"')?.strip_suffix('"')?;
    if !rest.contains('\\') {
        return Some(rest.into());
    }
    let mut units = Vec::with_capacity(rest.len());
    while let Some(at) = rest.find('\\') {
        let (plain, escaped) = rest.split_at_checked(at)?;
        let (unit, after) = read_escape(escaped.as_bytes())?;
        units.extend(plain.encode_utf16().chain([unit]));
        rest = suffix(escaped, after)?;
    }
    units.extend(rest.encode_utf16());
    String::from_utf16(&units).ok().map(Cow::Owned)
}
