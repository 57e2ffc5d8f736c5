//! Quoting for the commands that messages suggest.

use std::fmt::Display;

/// Quotes a word of a suggested command if a shell would interpret it, as in `'dead$eu'`. Control
/// characters become spaces, because the result is printed.
pub fn shell_word(word: impl Display) -> String {
    let printable = word.to_string().replace(is_unprintable, " ");
    // Only a null byte cannot be quoted, and that is a control character.
    shlex::try_quote(&printable)
        .unwrap_or_default()
        .into_owned()
}

/// Whether a terminal would act on the character instead of showing it.
pub fn is_unprintable(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_a_shell_would_change_are_quoted() {
        assert_eq!(shell_word("mail.eu-1/a_b"), "mail.eu-1/a_b");
        assert_eq!(shell_word("dead$eu"), "'dead$eu'");
        assert_eq!(shell_word("it's\x1b"), r#""it's ""#);
        assert_eq!(shell_word("a\0b"), "'a b'");
        assert_eq!(shell_word(""), "''");
    }
}
