//! Converts the output of PHP's `serialize` to JSON.
//!
//! An object becomes a JSON object with its class in `__class`. References are not followed, so the
//! output grows only in proportion to the input.

use memchr::memchr;
use serde_json::Value;

/// Limits the recursion. A deeper value is not decoded.
const DEPTH_MAX: usize = 32;
/// A longer class name is cut before it is copied.
const CLASS_BYTES_MAX: usize = 1024;

/// Returns the class of the object at the start of `serialized`.
pub(super) fn class_of(serialized: &[u8]) -> Option<String> {
    let mut parser = Parser(serialized.strip_prefix(b"O:")?);
    let class = parser.string().filter(|class| !class.is_empty())?;
    let class = &class[..class.len().min(CLASS_BYTES_MAX)];
    Some(String::from_utf8_lossy(class).into_owned())
}

/// Converts the value at the start of `serialized`, and ignores what follows it.
pub(super) fn to_json(serialized: &[u8]) -> Option<String> {
    Parser(serialized).value(0)
}

/// Reverses PHP's `addslashes`.
pub(super) fn strip_slashes(escaped: &[u8]) -> Vec<u8> {
    let mut bytes = escaped.iter().copied();
    std::iter::from_fn(|| match bytes.next()? {
        b'\\' => bytes.next().map(|byte| if byte == b'0' { 0 } else { byte }),
        byte => Some(byte),
    })
    .collect()
}

fn quote(bytes: &[u8]) -> String {
    Value::from(String::from_utf8_lossy(bytes)).to_string()
}

/// The unread input.
struct Parser<'a>(&'a [u8]);

impl<'a> Parser<'a> {
    fn expect(&mut self, prefix: &[u8]) -> Option<()> {
        self.0 = self.0.strip_prefix(prefix)?;
        Some(())
    }

    /// Returns the text before the next `end`, and skips both.
    fn until(&mut self, end: u8) -> Option<&'a str> {
        let text = self.0.split_off(..memchr(end, self.0)?)?;
        self.expect(&[end])?;
        str::from_utf8(text).ok()
    }

    /// Parses `LENGTH:`, and that many bytes between two delimiters.
    fn sized(&mut self, open: &[u8], close: &[u8]) -> Option<&'a [u8]> {
        let length: usize = self.until(b':')?.parse().ok()?;
        self.expect(open)?;
        let bytes = self.0.split_off(..length)?;
        self.expect(close).map(|()| bytes)
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        self.sized(b"\"", b"\"")
    }

    fn value(&mut self, depth: usize) -> Option<String> {
        Some(match self.0.split_off(..2)? {
            _ if depth > DEPTH_MAX => return None,
            b"N;" => "null".to_owned(),
            b"b:" => (self.until(b';')? == "1").to_string(),
            b"i:" => self.until(b';')?.parse::<i64>().ok()?.to_string(),
            b"d:" => match self.until(b';')? {
                text @ ("INF" | "-INF" | "NAN") => quote(text.as_bytes()),
                text => Value::from(text.parse::<f64>().ok()?).to_string(),
            },
            // A string, or the case of an enumeration.
            b"s:" | b"E:" => quote(self.sized(b"\"", b"\";")?),
            b"r:" | b"R:" => self.until(b';').map(|_| quote(b"(reference)"))?,
            b"a:" => self.entries(None, depth)?,
            b"O:" => {
                let class = self.sized(b"\"", b"\":")?;
                self.entries(Some(class), depth)?
            }
            // An object that has serialized itself, in any format.
            b"C:" => {
                let class = quote(self.sized(b"\"", b"\":")?);
                let data = quote(self.sized(b"{", b"}")?);
                format!(r#"{{"__class":{class},"data":{data}}}"#)
            }
            _ => return None,
        })
    }

    /// Parses the elements of an array or the properties of an object.
    fn entries(&mut self, class: Option<&[u8]>, depth: usize) -> Option<String> {
        let count: usize = self.until(b':')?.parse().ok()?;
        self.expect(b"{")?;
        let mut entries = Vec::from_iter(class.map(|class| (&b"__class"[..], quote(class))));
        let mut is_list = class.is_none();
        for index in 0..count {
            let key = match self.0.split_off(..2)? {
                b"i:" => self.until(b';')?.as_bytes(),
                b"s:" => self.sized(b"\"", b"\";")?,
                _ => return None,
            };
            is_list = is_list && key == index.to_string().as_bytes();
            // The name of a private or protected property follows its scope and a NUL.
            let name = key
                .rsplit(|byte| *byte == 0)
                .next()
                .filter(|_| class.is_some());
            entries.push((name.unwrap_or(key), self.value(depth + 1)?));
        }
        self.expect(b"}")?;
        let items = entries.into_iter().map(|(key, value)| {
            if is_list {
                value
            } else {
                format!("{}:{value}", quote(key))
            }
        });
        let items = items.collect::<Vec<_>>().join(",");
        Some(if is_list {
            format!("[{items}]")
        } else {
            format!("{{{items}}}")
        })
    }
}
