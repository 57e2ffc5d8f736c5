//! Validated tube names.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::limits;

/// A valid tube name: 1 to 200 bytes from `A–Z a–z 0–9 - + / ; . $ _ ( )`, not starting with `-`
/// (protocol 2.5). It is cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TubeName(Arc<str>);

/// The reason why a tube name is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TubeNameError {
    #[error("a tube name must not be empty")]
    Empty,
    #[error("a tube name must not start with '-'")]
    LeadingHyphen,
    /// Holds the actual length in bytes.
    #[error("a tube name must not exceed 200 bytes, but this one has {0}")]
    TooLong(usize),
    #[error("a tube name may contain only letters, digits and - + / ; . $ _ ( )")]
    InvalidByte,
}

impl TubeName {
    /// Returns `default`, the tube that always exists and that a new connection uses and watches.
    pub fn default_tube() -> Self {
        Self("default".into())
    }

    /// Validates `raw` as a tube name.
    ///
    /// If it breaks several rules, the error is the first of: empty, invalid byte, leading hyphen,
    /// too long.
    pub fn parse(raw: &[u8]) -> Result<Self, TubeNameError> {
        match raw {
            [] => Err(TubeNameError::Empty),
            _ if !raw.iter().all(|byte| Self::allows(*byte)) => Err(TubeNameError::InvalidByte),
            [b'-', ..] => Err(TubeNameError::LeadingHyphen),
            _ if raw.len() > limits::TUBE_NAME_BYTES_MAX => Err(TubeNameError::TooLong(raw.len())),
            // All allowed bytes are ASCII, so this conversion cannot fail.
            _ => std::str::from_utf8(raw)
                .map(|text| Self(text.into()))
                .map_err(|_| TubeNameError::InvalidByte),
        }
    }

    /// Returns whether `byte` may occur in a tube name. The first byte additionally must not be
    /// `-`.
    pub fn allows(byte: u8) -> bool {
        byte.is_ascii_alphanumeric() || b"-+/;.$_()".contains(&byte)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether this is the tube `default`, which is never removed.
    pub fn is_default(&self) -> bool {
        &*self.0 == "default"
    }
}

impl fmt::Display for TubeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl TryFrom<String> for TubeName {
    type Error = TubeNameError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(text.as_bytes())
    }
}

impl From<TubeName> for String {
    fn from(name: TubeName) -> Self {
        name.0.as_ref().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_1_to_200_allowed_bytes() {
        assert_eq!(TubeName::parse(b""), Err(TubeNameError::Empty));
        assert_eq!(TubeName::parse(b"-a"), Err(TubeNameError::LeadingHyphen));
        assert_eq!(TubeName::parse(b"a b"), Err(TubeNameError::InvalidByte));
        assert_eq!(
            TubeName::parse("ä".as_bytes()),
            Err(TubeNameError::InvalidByte)
        );
        assert!(TubeName::parse(&[b'a'; 200]).is_ok());
        assert_eq!(
            TubeName::parse(&[b'a'; 201]),
            Err(TubeNameError::TooLong(201))
        );
        let valid = b"A-Za-z09-+/;.$_()";
        assert_eq!(
            TubeName::parse(valid).map(String::from).as_deref(),
            Ok("A-Za-z09-+/;.$_()")
        );
    }
}
