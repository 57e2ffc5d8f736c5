//! Failed messages grouped by their last error.

mod patterns;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trellis_types::limits::ERROR_BYTES_MAX;
use utoipa::{IntoParams, ToSchema};

use crate::{fields::present, messages::MessageState};

/// The cause of messages that have no error text.
const NO_ERROR: &str = "(no error)";
/// Each of these begins the part of a database error that quotes the query or the row.
const QUERY_MARKERS: [&str; 4] = [" (Connection:", " (SQL:", " [SQL:", " DETAIL:"];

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
    /// With the state `dead`: also count the ready and delayed dead letters that the queue holds
    /// for other queues.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[param(required = false)]
    pub held: bool,
    /// Omits the dead letters that the queue holds for other queues whose names start with this
    /// prefix, if those queues list them. With it, a pass over all queues that have the prefix
    /// finds each dead letter once.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = String, required = false)]
    pub except_sources: Option<String>,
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

/// Messages whose last errors differ only in numbers, IDs and other values.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Cause {
    /// The error, with `#` for each number and ID other than a status code, `<*>` for any other
    /// value that varies, and `…` for an SQL query. The filter `cause` selects these messages.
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
    /// When the latest of them became a failed job or a dead letter. Omitted if that is unknown for
    /// any of them, as for a message that waits for its retry or that a worker has buried.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, format = DateTime)]
    pub last_seen_at: Option<String>,
}

/// Whether the filter `cause` selects a message with this error. A result of [`cause_of`] selects
/// only its own errors, even if a list has merged it with others.
pub fn has_cause(error: &str, cause: &str) -> bool {
    let own = cause_of(error);
    own == cause || patterns::matches(cause, &without_query(own))
}

/// Cuts a cause before its SQL query, into which Laravel writes the values without quotes.
pub fn without_query(mut cause: String) -> String {
    if let Some(start) = QUERY_MARKERS
        .into_iter()
        .filter_map(|marker| cause.find(marker))
        .min()
    {
        cause.replace_range(start.., " …");
    }
    cause
}

/// Finds the causes that differ only in values. Returns a common cause for each group, and the
/// indexes of all `causes` that it selects as a filter. No index is in two groups.
pub fn group_similar(causes: &[&str]) -> Vec<(String, Vec<usize>)> {
    let mut is_taken = vec![false; causes.len()];
    let mut groups = Vec::new();
    for pattern in patterns::find(causes) {
        let members: Vec<_> = (0..causes.len())
            .filter(|index| patterns::matches(&pattern, causes[*index]))
            .collect();
        // The API checks the length of a filter, and the CLI checks that it is a cause.
        let is_valid_filter =
            pattern.chars().count() <= ERROR_BYTES_MAX && mask_values(&pattern) == pattern;
        if is_valid_filter && members.iter().all(|index| !is_taken[*index]) {
            for index in &members {
                is_taken[*index] = true;
            }
            groups.push((pattern, members));
        }
    }
    groups
}

/// Reduces an error text to its *cause*, by which similar errors are grouped.
pub fn cause_of(error: &str) -> String {
    // A cause with the wildcard would also select other errors.
    mask_values(&error.replace(patterns::WILDCARD, "<#>"))
}

/// Replaces each word that contains a digit, or looks like an email address, with `#`. Status codes
/// are kept, because they tell different failures apart. A cause is returned unchanged.
pub fn mask_values(error: &str) -> String {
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
    fn varying_values_share_a_cause_that_selects_only_their_errors() {
        let kinds = [
            (
                "Deadlock found (Connection: mysql, SQL: set a = NAME)",
                "Deadlock found …",
            ),
            (
                "Duplicate entry 'Dr NAME' for key 'name' (SQL: NAME)",
                "Duplicate entry <*> for key 'name' …",
            ),
            (
                "Duplicate entry 'NAME' for key 'login' (SQL: NAME)",
                "Duplicate entry <*> for key 'login' …",
            ),
            (
                "fopen(/srv/NAME.csv): No such file",
                "fopen(<*>): No such file",
            ),
            (
                "fopen(/srv/NAME.csv): Permission denied",
                "fopen(<*>): Permission denied",
            ),
            ("GET https://crm/NAME got 503", "GET https://crm<*> got 503"),
            ("GET https://crm/NAME got 404", "GET https://crm<*> got 404"),
            (
                "user NAME can't pay, so tell NAME",
                "user <*> can't pay, so tell <*>",
            ),
        ];
        let errors =
            |kind: &str| ["ann", "bob", "zoë", "x7"].map(|name| kind.replace("NAME", name));
        let causes: Vec<_> = kinds
            .iter()
            .flat_map(|(kind, _)| errors(kind))
            .map(|error| without_query(cause_of(&error)))
            .collect();
        let mut rows: Vec<_> = causes.iter().map(String::as_str).collect();
        let groups = group_similar(&rows);
        for (pattern, members) in &groups {
            for index in members {
                rows[*index] = pattern.as_str();
            }
        }
        rows.dedup();
        assert_eq!(rows, kinds.map(|(_, cause)| cause));
        for (kind, cause) in kinds {
            let [first, second, ..] = errors(kind);
            for row in &rows {
                assert_eq!(has_cause(&first, row), *row == cause, "{first}: {row}");
            }
            let narrow = cause_of(&first);
            assert!(has_cause(&first, &narrow) && !has_cause(&second, &narrow));
        }
    }

    #[test]
    fn a_wildcard_in_an_error_selects_no_other_error() {
        let error = "no route matches <*> here";
        let cause = cause_of(error);
        assert!(has_cause(error, &cause));
        assert!(!has_cause("no route matches login here", &cause));
    }

    #[test]
    fn different_failures_stay_apart() {
        for (kind, words) in [
            ("the request got status X", ["401", "404", "429", "503"]),
            ("job has thrown XError", ["Key", "Type", "Value", "OS"]),
            (
                "IOException: connection X",
                ["refused", "reset", "closed", "lost"],
            ),
        ] {
            let causes = words.map(|word| kind.replace('X', word));
            let groups = group_similar(&causes.each_ref().map(String::as_str));
            assert!(groups.is_empty(), "{groups:?}");
        }
    }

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
