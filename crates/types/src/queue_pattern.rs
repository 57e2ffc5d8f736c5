//! Patterns of queue and tube names.

use std::fmt;

use crate::{TubeName, limits};

/// A name, or a prefix followed by `*`, as in a permission, a placement rule or a command line.
///
/// The state machine routes tubes with this type, so [`Self::new`] must never read a text
/// differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueuePattern<'a> {
    /// Matches only this name.
    Exact(&'a str),
    /// Matches the names that start with this text, which excludes the `*` and may be empty.
    Prefix(&'a str),
}

impl<'a> QueuePattern<'a> {
    /// Reads any text, valid or not. Only a final `*` is special: `a**` has the prefix `a*`.
    pub fn new(text: &'a str) -> Self {
        text.strip_suffix('*')
            .map_or(Self::Exact(text), Self::Prefix)
    }

    /// Whether some valid name matches.
    pub fn is_valid(self) -> bool {
        self == Self::Prefix("") || TubeName::parse(self.stem().as_bytes()).is_ok()
    }

    /// Whether a placement rule may have this pattern. There, the `*` counts toward the maximum
    /// length of a name.
    pub fn is_valid_in_rule(self) -> bool {
        let len = self.stem().len() + usize::from(self.is_prefix());
        self.is_valid() && len <= limits::TUBE_NAME_BYTES_MAX
    }

    /// Whether the pattern ends with `*`.
    pub fn is_prefix(self) -> bool {
        self.prefix().is_some()
    }

    /// Returns the text before the `*`, or `None` for an exact name.
    pub fn prefix(self) -> Option<&'a str> {
        match self {
            Self::Exact(_) => None,
            Self::Prefix(prefix) => Some(prefix),
        }
    }

    /// Returns the text with which all matching names start: the name or the prefix.
    pub fn stem(self) -> &'a str {
        match self {
            Self::Exact(stem) | Self::Prefix(stem) => stem,
        }
    }

    /// Whether `name` matches. If `name` is itself a valid pattern, this tells whether all of its
    /// names match, because no name contains a `*`: `a*` matches `ab*`, but only `*` matches `*`.
    pub fn matches(self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => name == exact,
            Self::Prefix(prefix) => name.starts_with(prefix),
        }
    }
}

impl fmt::Display for QueuePattern<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(name) => f.write_str(name),
            Self::Prefix(prefix) => write!(f, "{prefix}*"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_star_is_special() {
        for (text, expected) in [
            ("mail", QueuePattern::Exact("mail")),
            ("mail.*", QueuePattern::Prefix("mail.")),
            ("*", QueuePattern::Prefix("")),
            ("", QueuePattern::Exact("")),
            ("*a", QueuePattern::Exact("*a")),
            ("a**", QueuePattern::Prefix("a*")),
        ] {
            assert_eq!(QueuePattern::new(text), expected);
            assert_eq!(expected.to_string(), text);
        }
    }

    #[test]
    fn a_pattern_matches_its_names_and_narrower_patterns() {
        let names = ["a", "ab", "b", "a*", "ab*", "*"];
        for (text, expected) in [
            ("a", &["a"][..]),
            ("ab*", &["ab", "ab*"]),
            ("a*", &["a", "ab", "a*", "ab*"]),
            ("*", &names),
        ] {
            let mut matching = names.to_vec();
            matching.retain(|name| QueuePattern::new(text).matches(name));
            assert_eq!(matching, expected, "{text}");
        }
    }

    #[test]
    fn a_valid_pattern_has_a_valid_name_or_prefix() {
        let validity = |text: &str| {
            let pattern = QueuePattern::new(text);
            [pattern.is_valid(), pattern.is_valid_in_rule()]
        };
        for text in ["*", "a", "a.*"] {
            assert_eq!(validity(text), [true, true], "{text}");
        }
        for text in ["", "**", "*a", "a*b", "-*", "a b*"] {
            assert_eq!(validity(text), [false, false], "{text}");
        }
        let longest = "a".repeat(limits::TUBE_NAME_BYTES_MAX);
        assert_eq!(validity(&longest), [true, true]);
        assert_eq!(validity(&format!("{}*", &longest[1..])), [true, true]);
        assert_eq!(validity(&format!("{longest}*")), [true, false]);
        assert_eq!(validity(&format!("{longest}a")), [false, false]);
    }
}
