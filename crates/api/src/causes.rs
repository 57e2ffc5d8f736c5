//! Failed messages grouped by their last error.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{fields::present, messages::MessageState};

/// The cause of messages that have no error text.
const NO_ERROR: &str = "(no error)";

/// The query of a list of causes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct CauseQuery {
    /// The state of the messages. Default: `dead`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = MessageState, required = false, inline)]
    pub state: Option<MessageState>,
}

/// The messages of one state, grouped by cause.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Causes {
    /// Up to 100 causes, the most frequent first.
    pub causes: Vec<Cause>,
    /// The number of messages with other causes.
    pub other: u64,
    /// Whether the counts are lower bounds, because counting took too long.
    pub at_least: bool,
}

/// Messages whose last errors differ only in numbers and IDs.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Cause {
    /// The error, with `#` for each number and ID other than a status code. The filter `cause`
    /// selects these messages.
    pub cause: String,
    /// The number of messages by job name, for up to 100 names. Only failed jobs and messages
    /// without an error are counted. Omitted if none of them has a name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub names: BTreeMap<String, u64>,
    /// The number of messages.
    pub count: u64,
    /// The ID of an example message.
    pub example_id: String,
    /// The original error of the example message.
    pub example_error: String,
}

/// Reduces an error text to its *cause*, by which similar errors are grouped.
///
/// Each word that contains a digit, or looks like an email address, becomes `#`. Status codes are
/// kept, because they tell different failures apart. Applying this function to a cause returns it
/// unchanged.
pub fn cause_of(error: &str) -> String {
    let is_joiner = |character: char| "-_.@+".contains(character);
    let mut cause = String::with_capacity(error.len());
    for part in error.split_whitespace() {
        if !cause.is_empty() {
            cause.push(' ');
        }
        let mut rest = part;
        while let Some(first) = rest.chars().next() {
            // The characters `-_.@+` count as part of a word, so that a UUID or an address is
            // masked as a whole. At the end of a word, such as the period of a sentence, they do
            // not.
            let is_word =
                |character: char| character.is_ascii_alphanumeric() || is_joiner(character);
            let word = if first.is_ascii_alphanumeric() {
                rest.split(|character| !is_word(character))
                    .next()
                    .unwrap_or(rest)
                    .trim_end_matches(is_joiner)
            } else {
                &rest[..first.len_utf8()]
            };
            // A multi-line SMTP reply joins its two codes, as in `550-5.1.1`.
            let word = match word.as_bytes() {
                [b'4' | b'5', _, _, b'-', b'4' | b'5', b'.', ..] => &word[..3],
                _ => word,
            };
            let end =
                part.as_ptr().addr() - error.as_ptr().addr() + part.len() - rest.len() + word.len();
            let is_status = is_status_code(&cause, word, &error[end..]);
            let is_variable = word.contains(|character: char| character.is_ascii_digit())
                || (word.len() > 1 && word.contains('@'));
            match word {
                _ if is_variable && !is_status => cause.push('#'),
                // Users copy a cause from a terminal, which cannot show control characters.
                _ if first.is_control() => cause.push('?'),
                word => cause.push_str(word),
            }
            rest = &rest[word.len()..];
        }
    }
    if cause.is_empty() {
        NO_ERROR.to_owned()
    } else {
        cause
    }
}

/// Whether `word` is a status code, judging by the text around it. In doubt it is one, because
/// splitting a cause is harmless, whereas an action on a merged cause affects unrelated messages.
fn is_status_code(before: &str, word: &str, after: &str) -> bool {
    const REASON_PHRASES: [&str; 16] = [
        "Bad ",
        "Unauthorized",
        "Payment Required",
        "Forbidden",
        "Not ",
        "Method Not",
        "Request ",
        "Conflict",
        "Gone",
        "Unprocessable",
        "Too Many",
        "Internal Server",
        "Service ",
        "Gateway Time",
        "Client Error",
        "Server Error",
    ];
    if word.len() > 5 || !word.bytes().all(|byte| byte.is_ascii_digit()) {
        return false;
    }
    let before = before.strip_suffix("/# ").unwrap_or(before);
    let before = before.trim_end_matches(|character| " :=([\"'`".contains(character));
    let previous = before
        .rsplit(|character: char| !character.is_ascii_alphabetic())
        .next();
    let previous = previous.unwrap_or_default().to_ascii_lowercase();
    let follows = |keywords: &[&str]| keywords.iter().any(|keyword| previous.ends_with(keyword));
    let is_error_status = word.len() == 3 && word.starts_with(['4', '5']);
    let after = after.trim_start();
    follows(&["errno", "sqlstate", "error"])
        || (word.len() <= 3 && follows(&["status", "code", "signal", "http", "smtp"]))
        || (is_error_status
            && (before.is_empty()
                || follows(&[
                    "exception",
                    "response",
                    "returned",
                    "responded",
                    "replied",
                    "said",
                    "failed",
                    "with",
                    "got",
                    "received",
                ])
                || REASON_PHRASES
                    .iter()
                    .any(|phrase| after.starts_with(phrase))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_ids_are_masked() {
        for (error, cause) in [
            ("", NO_ERROR),
            (" \n", NO_ERROR),
            ("order 4711 not found.", "order # not found."),
            (
                "timeout after 1.5s,\r\n  retry 2/3.",
                "timeout after #, retry #/#.",
            ),
            (
                "no row abcdefab-e29b-41d4-abcd-446655440000 in sign-ups",
                "no row # in sign-ups",
            ),
            ("cannot connect to 10.0.0.1:443", "cannot connect to #:#"),
            (
                "<ann+news@example.com> bounced @ once",
                "<#> bounced @ once",
            ),
            (
                "HTTP 503: request req_81 failed with 503",
                "HTTP 503: request # failed with 503",
            ),
            ("HTTP 5031", "HTTP #"),
            ("order 404 not found", "order # not found"),
            ("job 7: status code 404", "job #: status code 404"),
            (
                r#"{"statusCode":429,"id":429}"#,
                r#"{"statusCode":429,"id":#}"#,
            ),
            ("HTTP/1.1 502 after 502 ms", "HTTP/# 502 after # ms"),
            ("421 4.7.0 try again", "421 # try again"),
            (
                "SMTPDataError: (550-5.1.1 no user 550)",
                "SMTPDataError: (550-# no user #)",
            ),
            (
                "GET /a/7 resulted in a `404 Not Found`",
                "GET /a/# resulted in a `404 Not Found`",
            ),
            ("[Errno 111] exit status 137", "[Errno 111] exit status 137"),
            ("注文4711は無効\u{1b}", "注文#は無効?"),
        ] {
            assert_eq!(cause_of(error), cause);
            assert_eq!(cause_of(cause), cause);
        }
    }
}
