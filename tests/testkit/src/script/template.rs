//! Byte templates with variables, from which scripts build commands and match replies.

use std::{collections::BTreeMap, fmt};

/// A sequence of literal bytes and variables such as `$job` or `$job+1`.
///
/// The source form supports the escapes `\r \n \t \0 \s` (space) and `\\ \$ \{ \| \xNN`, and
/// repetition: `{ab*3}` is `ababab`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Template(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Bytes(Vec<u8>),
    Variable { name: String, offset: u64 },
}

/// A part of a script line is malformed, or refers to a variable without a usable value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError(pub String);

impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The current values of a script's variables, by name.
pub(crate) type Bindings = BTreeMap<String, String>;

impl Template {
    /// Parses the source form. Fails on an invalid escape, an unfinished repetition, or a `$`
    /// without a name.
    pub fn parse(source: &str) -> Result<Self, SyntaxError> {
        let mut template = Self::default();
        let mut rest = source;
        while let Some(first) = rest.chars().next() {
            match first {
                '\\' => {
                    let (byte, length) = parse_escape(rest)?;
                    template.push(&[byte]);
                    rest = &rest[length..];
                }
                '{' => {
                    let (inner, times, length) = parse_repetition(rest)?;
                    template.push_repeated(&inner, times);
                    rest = &rest[length..];
                }
                '$' => {
                    let name = take_while(&rest[1..], |c| c.is_ascii_alphanumeric() || c == '_');
                    if name.is_empty() {
                        return Err(SyntaxError(
                            "a $ without a name (write \\$ for a literal dollar sign)".into(),
                        ));
                    }
                    rest = &rest[1 + name.len()..];
                    let offset = rest
                        .strip_prefix('+')
                        .map_or("", |r| take_while(r, |c| c.is_ascii_digit()));
                    if !offset.is_empty() {
                        rest = &rest[1 + offset.len()..];
                    }
                    let offset = offset.parse().unwrap_or(0);
                    template.0.push(Piece::Variable {
                        name: name.into(),
                        offset,
                    });
                }
                other => {
                    template.push(other.encode_utf8(&mut [0; 4]).as_bytes());
                    rest = &rest[other.len_utf8()..];
                }
            }
        }
        Ok(template)
    }

    fn push_repeated(&mut self, inner: &Self, times: usize) {
        // Scripts repeat one byte millions of times, which takes seconds piece by piece.
        if let [Piece::Bytes(bytes)] = inner.0.as_slice() {
            return self.push(&bytes.repeat(times));
        }
        for piece in std::iter::repeat_n(&inner.0, times).flatten() {
            match piece {
                Piece::Bytes(bytes) => self.push(bytes),
                Piece::Variable { .. } => self.0.push(piece.clone()),
            }
        }
    }

    /// Returns this template followed by literal `bytes`.
    pub fn append_bytes(mut self, bytes: &[u8]) -> Self {
        self.push(bytes);
        self
    }

    /// Returns this template followed by `other`.
    pub fn append(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    /// Returns the bytes with each variable replaced by its value. Fails if a variable is unbound.
    pub(crate) fn render(&self, bindings: &Bindings) -> Result<Vec<u8>, SyntaxError> {
        let mut bytes = Vec::new();
        for piece in &self.0 {
            match piece {
                Piece::Bytes(literal) => bytes.extend_from_slice(literal),
                Piece::Variable { name, offset } => {
                    let value = lookup(bindings, name, *offset)?;
                    let value =
                        value.ok_or_else(|| SyntaxError(format!("${name} is not known yet")))?;
                    bytes.extend_from_slice(value.as_bytes());
                }
            }
        }
        Ok(bytes)
    }

    /// Whether `received` matches the template. An unbound variable captures one word and is added
    /// to `bindings`. `$_` matches any word without capturing it.
    pub(crate) fn matches(
        &self,
        received: &[u8],
        bindings: &mut Bindings,
    ) -> Result<bool, SyntaxError> {
        let mut rest = received;
        let mut captured = Bindings::new();
        for piece in &self.0 {
            let literal = match piece {
                Piece::Bytes(literal) => literal.clone(),
                Piece::Variable { name, offset } => match lookup(bindings, name, *offset)? {
                    Some(value) if name != "_" => value.into_bytes(),
                    _ => {
                        let end = rest
                            .iter()
                            .position(u8::is_ascii_whitespace)
                            .unwrap_or(rest.len());
                        let word = String::from_utf8_lossy(&rest[..end]).into_owned();
                        if word.is_empty() {
                            return Ok(false);
                        }
                        captured.insert(name.clone(), word);
                        rest = &rest[end..];
                        continue;
                    }
                },
            };
            match rest.strip_prefix(&literal[..]) {
                Some(after) => rest = after,
                None => return Ok(false),
            }
        }
        captured.remove("_");
        bindings.extend(captured);
        Ok(rest.is_empty())
    }

    fn push(&mut self, bytes: &[u8]) {
        if let Some(Piece::Bytes(last)) = self.0.last_mut() {
            last.extend_from_slice(bytes);
        } else if !bytes.is_empty() {
            self.0.push(Piece::Bytes(bytes.to_vec()));
        }
    }
}

fn lookup(bindings: &Bindings, name: &str, offset: u64) -> Result<Option<String>, SyntaxError> {
    let Some(value) = bindings.get(name) else {
        return Ok(None);
    };
    if offset == 0 {
        return Ok(Some(value.clone()));
    }
    let number: u64 = value
        .parse()
        .map_err(|_| SyntaxError(format!("${name} is {value:?}, not a number")))?;
    Ok(Some((number + offset).to_string()))
}

fn take_while(text: &str, predicate: impl Fn(char) -> bool) -> &str {
    let end = text.find(|c| !predicate(c)).unwrap_or(text.len());
    &text[..end]
}

fn parse_escape(rest: &str) -> Result<(u8, usize), SyntaxError> {
    let bytes = rest.as_bytes();
    let byte = match bytes.get(1) {
        Some(b'r') => b'\r',
        Some(b'n') => b'\n',
        Some(b't') => b'\t',
        Some(b'0') => 0,
        Some(b's') => b' ',
        Some(sign @ (b'\\' | b'$' | b'{' | b'|')) => *sign,
        Some(b'x') => {
            let digits = rest.get(2..4).unwrap_or_default();
            let byte = u8::from_str_radix(digits, 16)
                .map_err(|_| SyntaxError(format!("invalid byte \\x{digits}")))?;
            return Ok((byte, 4));
        }
        _ => return Err(SyntaxError(format!("unknown escape at {rest:?}"))),
    };
    Ok((byte, 2))
}

/// Parses `{text*3}` at the start of `rest`. Returns the inner template, the count, and the number
/// of source bytes consumed. Repetitions cannot be nested.
fn parse_repetition(rest: &str) -> Result<(Template, usize, usize), SyntaxError> {
    let unfinished = || SyntaxError(format!("unfinished repetition at {rest:?}"));
    let end = rest.find('}').ok_or_else(unfinished)?;
    let (inner, times) = rest[1..end].rsplit_once('*').ok_or_else(unfinished)?;
    let times = times.parse().map_err(|_| unfinished())?;
    Ok((Template::parse(inner)?, times, end + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(source: &str) -> Vec<u8> {
        let bindings = Bindings::from([("job".into(), "7".into())]);
        Template::parse(source)
            .and_then(|template| template.render(&bindings))
            .expect(source)
    }

    #[test]
    fn escapes_repetitions_and_variables() {
        assert_eq!(rendered(r"a\r\n\0\s\\\$\{\|\xff"), b"a\r\n\0 \\${|\xff");
        assert_eq!(rendered(r"{ab*3}-{\r\n*2}"), b"ababab-\r\n\r\n");
        assert_eq!(rendered("peek $job $job+1"), b"peek 7 8");
        assert!(Template::parse(r"\q").is_err());
        assert!(Template::parse("{a*").is_err());
        assert!(Template::parse("$ ").is_err());
    }

    #[test]
    fn an_unbound_variable_captures_a_word_and_a_bound_one_is_compared() {
        let mut bindings = Bindings::new();
        let template = Template::parse("RESERVED $a 1").expect("text");
        assert_eq!(template.matches(b"RESERVED 12 1", &mut bindings), Ok(true));
        assert_eq!(bindings.get("a").map(String::as_str), Some("12"));
        assert_eq!(template.matches(b"RESERVED 13 1", &mut bindings), Ok(false));
        assert_eq!(
            template.matches(b"RESERVED 12 1 ", &mut bindings),
            Ok(false)
        );
    }
}
