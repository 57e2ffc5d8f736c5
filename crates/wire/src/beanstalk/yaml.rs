//! Writes the YAML documents of `stats`, `stats-tube`, `stats-job` and the tube lists.
//!
//! The format must match beanstalkd's byte for byte, because many clients parse it line by line
//! (protocol 7.1).

use bytes::{Bytes, BytesMut};
use trellis_types::TubeName;

use super::decimal::put_decimal;

/// Builds a YAML mapping: `---`, then one `key: value` line per entry, in call order.
#[derive(Debug)]
pub struct Dict(BytesMut);

/// Builds a YAML list of tubes: `---`, then one unquoted `- name` line per tube.
#[derive(Debug)]
pub struct List(BytesMut);

impl Default for Dict {
    fn default() -> Self {
        Self::new()
    }
}

impl Dict {
    pub fn new() -> Self {
        // The output of `stats` takes about 1,200 bytes.
        let mut out = BytesMut::with_capacity(1_536);
        out.extend_from_slice(b"---\n");
        Self(out)
    }

    /// Adds an entry with an integer value.
    pub fn number(&mut self, key: &str, value: u64) -> &mut Self {
        self.key(key);
        put_decimal(&mut self.0, value);
        self.0.extend_from_slice(b"\n");
        self
    }

    /// Adds an entry with an unquoted string, as used for `state`, `draining` and `id`.
    pub fn unquoted(&mut self, key: &str, value: &str) -> &mut Self {
        self.key(key);
        self.text(value);
        self.0.extend_from_slice(b"\n");
        self
    }

    /// Adds an entry with a double-quoted string, as used for `version`, `hostname`, `os`,
    /// `platform`, `name` and `tube`.
    ///
    /// The format has no escapes, so double quotes and control characters such as newlines are
    /// written as `?`.
    pub fn quoted(&mut self, key: &str, value: &str) -> &mut Self {
        self.key(key);
        self.0.extend_from_slice(b"\"");
        self.text(value);
        self.0.extend_from_slice(b"\"\n");
        self
    }

    /// Adds a duration, given in microseconds, as seconds with six decimals. This is the format of
    /// `rusage-utime`.
    pub fn seconds(&mut self, key: &str, micros: u64) -> &mut Self {
        self.key(key);
        put_decimal(&mut self.0, micros / 1_000_000);
        let mut rest = micros % 1_000_000;
        let mut decimals = *b".000000";
        for digit in decimals[1..].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        self.0.extend_from_slice(&decimals);
        self.0.extend_from_slice(b"\n");
        self
    }

    /// Returns the document, for use in [`Reply::Ok`](super::Reply::Ok).
    pub fn finish(&mut self) -> Bytes {
        self.0.split().freeze()
    }

    fn key(&mut self, key: &str) {
        self.0.extend_from_slice(key.as_bytes());
        self.0.extend_from_slice(b": ");
    }

    fn text(&mut self, value: &str) {
        if value.bytes().any(is_unsafe_byte) {
            let safe = value
                .bytes()
                .map(|byte| if is_unsafe_byte(byte) { b'?' } else { byte });
            self.0.extend(safe);
        } else {
            self.0.extend_from_slice(value.as_bytes());
        }
    }
}

fn is_unsafe_byte(byte: u8) -> bool {
    byte < b' ' || byte == b'"'
}

impl Default for List {
    fn default() -> Self {
        Self::new()
    }
}

impl List {
    pub fn new() -> Self {
        Self(BytesMut::from(&b"---\n"[..]))
    }

    /// Adds a tube to the list.
    pub fn entry(&mut self, tube: &TubeName) -> &mut Self {
        self.0.extend_from_slice(b"- ");
        self.0.extend_from_slice(tube.as_str().as_bytes());
        self.0.extend_from_slice(b"\n");
        self
    }

    /// Returns the document, for use in [`Reply::Ok`](super::Reply::Ok).
    pub fn finish(&mut self) -> Bytes {
        self.0.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected output is copied from protocol 7.5.
    #[test]
    fn output_matches_the_protocol_examples() {
        let mut job = Dict::new();
        job.number("id", 1)
            .quoted("tube", "default")
            .unquoted("state", "ready");
        for key in ["pri", "age", "delay"] {
            job.number(key, 0);
        }
        job.number("ttr", 10);
        let zeros = [
            "time-left",
            "file",
            "reserves",
            "timeouts",
            "releases",
            "buries",
            "kicks",
        ];
        for key in zeros {
            job.number(key, 0);
        }
        let text = job.finish();
        assert_eq!(text.len(), 146);
        assert_eq!(
            text,
            "---\nid: 1\ntube: \"default\"\nstate: ready\npri: 0\nage: 0\ndelay: 0\nttr: 10\n\
             time-left: 0\nfile: 0\nreserves: 0\ntimeouts: 0\nreleases: 0\nburies: 0\nkicks: 0\n"
        );

        let list = List::new().entry(&TubeName::default_tube()).finish();
        assert_eq!(list, "---\n- default\n");
    }

    #[test]
    fn durations_have_six_decimals() {
        let text = Dict::new()
            .seconds("rusage-utime", 1_000_042)
            .seconds("x", 7)
            .finish();
        assert_eq!(text, "---\nrusage-utime: 1.000042\nx: 0.000007\n");
    }

    #[test]
    fn quotes_and_newlines_in_a_value_are_replaced() {
        let text = Dict::new().quoted("hostname", "a\"b\nc").finish();
        assert_eq!(text, "---\nhostname: \"a?b?c\"\n");
    }
}
