//! Shortens a worker's error text to the lengths that a message and the history store.

use trellis_queue::managed::WorkerResponse;
use trellis_types::limits::{ERROR_BYTES_MAX, FULL_ERROR_BYTES_MAX};

const ELLIPSIS: &str = " … ";

/// The share of the text's beginning. The end gets more, because it follows the ellipsis without
/// any context.
const HEAD_BYTES_MAX: usize = 80;

/// How far a cut may move to reach a space. Similar errors are then cut at the same word, and so
/// have the same cause.
const WORD_BYTES_MAX: usize = 24;

/// Keeps both ends of a long error. Java and JavaScript name the exception first, whereas Python
/// and Go name it last.
pub(crate) fn shorten_error(text: String) -> String {
    if text.len() <= ERROR_BYTES_MAX {
        return text;
    }
    let text = text.trim();
    if text.len() <= ERROR_BYTES_MAX {
        return text.to_owned();
    }
    let start = head(text, HEAD_BYTES_MAX);
    let remaining = ERROR_BYTES_MAX - HEAD_BYTES_MAX - ELLIPSIS.len();
    match text.rsplit_once('\n') {
        // The last line of a traceback begins with the exception.
        Some((_, line)) if line.len() > remaining => {
            let half = (remaining - ELLIPSIS.len()) / 2;
            [start, head(line, half), tail(line, half)].join(ELLIPSIS)
        }
        _ => [start, tail(text, remaining)].join(ELLIPSIS),
    }
}

/// Shortens an error that contains no stack trace by keeping its beginning. The end of a long error
/// often quotes the job's data, which would prevent similar errors from being grouped by cause.
pub(crate) fn shorten_message(text: &str) -> String {
    if text.len() <= ERROR_BYTES_MAX {
        return text.to_owned();
    }
    [
        head(text, ERROR_BYTES_MAX - ELLIPSIS.len()),
        ELLIPSIS.trim_end(),
    ]
    .concat()
}

/// Combines an error and its stack trace into the text that history stores. Returns `None` if there
/// is no trace and the error is short enough to be stored whole in the message.
pub(crate) fn full_error(error: &str, trace: &str) -> Option<WorkerResponse> {
    if trace.is_empty() && error.len() <= ERROR_BYTES_MAX {
        return None;
    }
    let trace_share = trace.len().min(FULL_ERROR_BYTES_MAX / 2);
    let mut text = both_ends(error, FULL_ERROR_BYTES_MAX - trace_share);
    if !trace.is_empty() {
        text = both_ends(&format!("{text}\n{trace}"), FULL_ERROR_BYTES_MAX);
    }
    Some(WorkerResponse {
        full_error: text,
        ..WorkerResponse::default()
    })
}

fn both_ends(text: &str, bytes: usize) -> String {
    if text.len() <= bytes {
        return text.to_owned();
    }
    let end = tail(text, bytes / 4);
    [head(text, bytes - end.len() - ELLIPSIS.len()), end].join(ELLIPSIS)
}

fn head(text: &str, bytes: usize) -> &str {
    let head = &text[..text.floor_char_boundary(bytes)];
    match head.rsplit_once(char::is_whitespace) {
        Some((words, cut)) if cut.len() <= WORD_BYTES_MAX => words.trim_end(),
        _ => head,
    }
}

fn tail(text: &str, bytes: usize) -> &str {
    let (omitted, tail) = text.split_at(text.ceil_char_boundary(text.len().saturating_sub(bytes)));
    match tail.split_once(char::is_whitespace) {
        Some((cut, words))
            if cut.len() <= WORD_BYTES_MAX && !omitted.ends_with(char::is_whitespace) =>
        {
            words.trim_start()
        }
        _ => tail,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use trellis_api::causes::{cause_of, group_similar, has_cause, without_query};

    use super::*;

    /// Texts whose cuts fall into characters of every length, and near every kind of whitespace.
    fn error_texts() -> impl Strategy<Value = String> {
        let piece = prop_oneof![
            "[a-fé注😀 \n\u{a0}\u{2003}0-9:\"'()/.#=-]{1,12}",
            "\\PC{1,4}",
            Just(" (Connection: mysql, SQL: ".to_owned()),
            Just("Traceback (most recent call last):\n".to_owned()),
            Just("HTTP 503".to_owned()),
        ];
        (
            prop::collection::vec(piece, 0..60),
            prop_oneof![4 => Just(1), 1 => 1..80_usize],
        )
            .prop_map(|(pieces, count)| pieces.concat().repeat(count))
    }

    proptest! {
        #[test]
        fn any_error_is_cut_to_its_limit_and_has_a_cause(error in error_texts(), trace in error_texts()) {
            let shortened = [shorten_error(error.clone()), shorten_message(&error)];
            let causes = shortened.each_ref().map(|text| cause_of(text));
            for (text, cause) in shortened.iter().zip(&causes) {
                prop_assert!(text.len() <= ERROR_BYTES_MAX);
                prop_assert!(has_cause(text, cause));
                prop_assert!(without_query(cause.clone()).len() <= cause.len());
            }
            for (common, members) in group_similar(&causes.each_ref().map(String::as_str)) {
                prop_assert!(members.iter().all(|index| has_cause(&shortened[*index], &common)));
            }
            if let Some(response) = full_error(&error, &trace) {
                prop_assert!(response.full_error.len() <= FULL_ERROR_BYTES_MAX);
            }
        }
    }

    #[test]
    fn a_long_error_leaves_room_for_its_trace() {
        let long = |start| format!("{start}{}", "注".repeat(9_000));
        let text = full_error(&long("reason"), &long("#0 frame"))
            .unwrap()
            .full_error;
        assert!(text.len() <= FULL_ERROR_BYTES_MAX);
        assert!(text.starts_with("reason") && text.contains("\n#0 frame"));
    }

    #[test]
    fn both_ends_of_a_long_error_are_kept() {
        let frames = "  File \"worker.py\", line 88, in run\n".repeat(9);
        for (text, parts) in [
            (
                format!("Traceback:\n{frames}KeyError: 'locale'\n"),
                ["Traceback:", "KeyError: 'locale'"],
            ),
            (
                format!("Traceback:\n{frames}ValueError: {}end", "ü ".repeat(90)),
                ["ValueError:", "end"],
            ),
            (format!("a{}z", "注".repeat(90)), ["a注", "注z"]),
        ] {
            let short = shorten_error(text);
            assert!(short.len() <= ERROR_BYTES_MAX, "{short}");
            assert!(parts.iter().all(|part| short.contains(part)), "{short}");
        }
        let longest = " ".repeat(ERROR_BYTES_MAX);
        assert_eq!(shorten_error(longest.clone()), longest);
    }
}
