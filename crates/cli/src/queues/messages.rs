//! `trellis queues messages` and `dead-letters`, and `trellis tubes jobs`.

use std::iter::once;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::json;
use trellis_api::{
    Operation as _,
    exit::Exit,
    messages::{Message, MessageState, Messages},
    routes::{ListDeadLetters, ListMessages, ShowQueue},
    search::{DeadLetterQuery, MessageQuery},
};

use super::args::{ErrorArgs, FilterArgs, PageArgs};
use crate::{
    args::CommonArgs,
    client::queue_name,
    exit::Failure,
    output::{format_duration, one_line, print, table::align_columns, value_text},
};

/// The number of characters of a body that a table shows.
const EXCERPT_CHARS: usize = 60;
/// The prefix of a cursor among the dead letters that a queue holds for other queues.
const HELD_CURSOR: &str = "held:";

/// Runs `trellis queues messages` or `trellis tubes jobs`.
pub fn list(
    queue: &str,
    filter: &FilterArgs,
    page: &PageArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let query = MessageQuery {
        state: filter.state(),
        filter: filter.conditions()?,
        ..page_query(page)
    };
    let (client, name) = (common.connect()?, queue_name(queue)?);
    let response = client.call(&ListMessages::request(name.clone(), ()).with_query(query))?;
    if common.json {
        response.print();
        return Ok(());
    }
    if let Some(text) = format_page(&response.parse()?, message_table) {
        print(&text);
        return Ok(());
    }
    let counts = client.call(&ShowQueue::request(name, ()))?.parse()?;
    print(&format!(
        "no matching messages; {queue} has ready {}, delayed {}, in flight {}, buried {} (see --state)\n",
        counts.ready, counts.delayed, counts.in_flight, counts.buried
    ));
    Ok(())
}

/// Runs `trellis queues dead-letters`. It lists the queue's own dead letters, and then those that
/// it holds for other queues, which the API lists as ready.
pub(super) fn dead_letters(
    queue: &str,
    errors: &ErrorArgs,
    page: &PageArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let client = common.connect()?;
    let query = MessageQuery {
        filter: errors.conditions(),
        ..page_query(page)
    };
    let matching = if query.filter.is_empty() {
        ""
    } else {
        "matching "
    };
    let name = queue_name(queue)?;
    let held_cursor = page
        .cursor
        .as_deref()
        .and_then(|cursor| cursor.strip_prefix(HELD_CURSOR));
    let holds_dead_letters = || {
        Ok::<_, Failure>(
            client
                .queue(queue)?
                .is_some_and(|found| found.ready_dead_letters > 0),
        )
    };
    let mut found = Messages {
        messages: Vec::new(),
        next: Some(HELD_CURSOR.to_owned()),
        examined: 0,
    };
    if held_cursor.is_none() {
        let request =
            ListDeadLetters::request(name.clone(), ()).with_query(DeadLetterQuery(query.clone()));
        let response = client.call(&request)?;
        let own = response.parse()?;
        if own.next.is_some() || !holds_dead_letters()? {
            return common.print(&response, |page| {
                format_dead_letters(&page, queue, matching)
            });
        }
        found.messages = own.messages;
        found.examined = own.examined;
    }
    if found.messages.is_empty() {
        let query = MessageQuery {
            state: Some(MessageState::Ready),
            cursor: held_cursor
                .filter(|cursor| !cursor.is_empty())
                .map(str::to_owned),
            ..query
        };
        found = client
            .call(&ListMessages::request(name, ()).with_query(query))?
            .parse()?;
        found.messages.retain(|message| message.died.is_some());
        found.next = found.next.map(|next| format!("{HELD_CURSOR}{next}"));
    }
    print(&if common.json {
        serde_json::to_string_pretty(&found).unwrap_or_default() + "\n"
    } else {
        format_dead_letters(&found, queue, matching)
    });
    Ok(())
}

fn format_dead_letters(page: &Messages, queue: &str, matching: &str) -> String {
    format_page(page, dead_letter_table)
        .unwrap_or_else(|| format!("{queue} has no {matching}dead letters\n"))
}

fn page_query(page: &PageArgs) -> MessageQuery {
    MessageQuery {
        limit: Some(page.limit as usize),
        cursor: page.cursor.clone(),
        ..MessageQuery::default()
    }
}

/// Formats a page and the cursor of the next one. Returns `None` for an empty last page.
fn format_page(page: &Messages, table: fn(&[Message]) -> String) -> Option<String> {
    let text = table(&page.messages);
    match &page.next {
        Some(next) => Some(format!("{text}next page: --cursor {next}\n")),
        None => (!page.messages.is_empty()).then_some(text),
    }
}

/// The body on one line, with spaces for control characters.
pub(super) fn body_line(message: &Message) -> String {
    let text = match (&message.body, &message.body_base64) {
        (Some(json), _) => json.get().to_owned(),
        (None, Some(encoded)) => {
            String::from_utf8_lossy(&STANDARD.decode(encoded).unwrap_or_default()).into_owned()
        }
        (None, None) => format!("({} bytes)", message.body_bytes),
    };
    text.replace(char::is_control, " ")
}

fn excerpt(message: &Message) -> String {
    let line = body_line(message);
    match line.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

fn format_state(message: &Message) -> String {
    if let Some(exit) = &message.finished {
        return format!("{} at {}", format_exit(exit), exit.at);
    }
    let state = message.state.map(|state| value_text(&json!(state)));
    let state = state.unwrap_or_default().replace('_', " ");
    match message.ready_in_ms.or(message.lease_ends_in_ms) {
        Some(ms) => format!("{state}, {} left", format_duration(ms.div_ceil(1_000))),
        None => state,
    }
}

fn last_error(message: &Message) -> String {
    if message.error.is_empty() {
        "-".to_owned()
    } else {
        one_line(&message.error)
    }
}

pub(super) fn message_table(messages: &[Message]) -> String {
    let header = [
        "id",
        "state",
        "sent",
        "attempt",
        "failures",
        "last error",
        "body",
    ]
    .map(str::to_owned);
    let rows = messages.iter().map(|message| {
        [
            message.id.clone(),
            format_state(message),
            message.sent_at.clone(),
            message.attempt.to_string(),
            message.failures.to_string(),
            last_error(message),
            excerpt(message),
        ]
    });
    align_columns(&once(header).chain(rows).collect::<Vec<_>>())
}

fn dead_letter_table(messages: &[Message]) -> String {
    let header = ["id", "died", "reason", "failures", "last error", "body"].map(str::to_owned);
    let rows = messages.iter().map(|message| {
        let (at, reason, failures) = match &message.died {
            Some(died) => (
                died.at.clone(),
                value_text(&json!(died.reason)),
                died.failures,
            ),
            // The message has no dead-letter details, as when a beanstalkd client buried it.
            None => ("-".to_owned(), "buried".to_owned(), message.failures),
        };
        [
            message.id.clone(),
            at,
            reason,
            failures.to_string(),
            last_error(message),
            excerpt(message),
        ]
    });
    align_columns(&once(header).chain(rows).collect::<Vec<_>>())
}

pub(super) fn format_exit(exit: &Exit) -> String {
    match &exit.moved_to {
        Some(target) => format!("moved to {target}"),
        None => value_text(&json!(exit.outcome)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{from_str, to_string, value::RawValue};

    use super::*;

    /// Parses a message, with defaults for omitted fields.
    fn message(json: &str) -> Message {
        let parse = |json| from_str::<BTreeMap<String, &RawValue>>(json).expect("an object");
        let defaults = to_string(&Message::default()).expect("JSON");
        let mut fields = parse(&defaults);
        fields.extend(parse(json));
        from_str(&to_string(&fields).expect("JSON")).expect("a message")
    }

    #[test]
    fn any_body_is_shown_on_one_line() {
        let line = |json: &str| excerpt(&message(json));
        assert_eq!(
            line(r#"{"body": {"n": 12345678901234567890123,  "a": 1}}"#),
            r#"{"n": 12345678901234567890123,  "a": 1}"#
        );
        assert_eq!(line(r#"{"body": null}"#), "null");
        assert_eq!(line(r#"{"body_base64": "aGVsbG8KeW91"}"#), "hello you");
        assert_eq!(line(r#"{"body_bytes": 70000}"#), "(70000 bytes)");
        let long = line(&format!(r#"{{"body": "{}"}}"#, "ä".repeat(100)));
        assert_eq!(long.chars().count(), EXCERPT_CHARS + 1);
    }

    #[test]
    fn dead_letters_show_their_reason() {
        let dead = r#"[{"id": "msg_4", "failures": 0, "error": "smtp", "body": 1,
                        "died": {"queue": "mail", "reason": "attempts", "at": "2027-01-04T10:00:00Z", "failures": 3}},
                       {"id": "msg_5", "body": 2}]"#;
        let dead: Vec<&RawValue> = from_str(dead).expect("an array");
        let dead: Vec<_> = dead.iter().map(|json| message(json.get())).collect();
        assert_eq!(
            dead_letter_table(&dead),
            "id     died                  reason    failures  last error  body\n\
             msg_4  2027-01-04T10:00:00Z  attempts  3         smtp        1\n\
             msg_5  -                     buried    0         -           2\n"
        );
    }
}
