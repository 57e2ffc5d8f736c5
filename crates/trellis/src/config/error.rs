//! The error for an invalid setting.

use std::fmt;

use crate::exit::{Exit, Failure};

/// An invalid setting. It is displayed as one line with the key, the value, its source and what was
/// expected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfigError {
    pub key: String,
    /// The invalid value or a description of it, formatted for the message.
    pub found: String,
    /// The file, environment variable or flag that set the value. Empty if it is unknown or the
    /// value is a default.
    pub source: String,
    /// A description of the valid values, which follows the word "expected" in the message.
    pub expected: String,
    /// [`Exit::Config`], unless the same value may work later.
    pub exit: Exit,
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::new(error.exit, error.to_string())
    }
}

impl ConfigError {
    /// Creates an error without a source. `LoadedConfig::add_source` can add it.
    pub(crate) fn new(key: &str, found: impl fmt::Display, expected: impl Into<String>) -> Self {
        Self {
            key: key.to_owned(),
            found: found.to_string(),
            source: String::new(),
            expected: expected.into(),
            exit: Exit::Config,
        }
    }

    /// Appends the reason for a bound that depends on another setting.
    pub(crate) fn with_reason(mut self, reason: &str) -> Self {
        self.expected = format!("{} ({reason})", self.expected);
        self
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            key,
            found,
            source,
            expected,
            exit: _,
        } = self;
        write!(f, "configuration: {key} is {found}")?;
        if !source.is_empty() {
            write!(f, " ({source})")?;
        }
        write!(f, "; expected {expected}")
    }
}
