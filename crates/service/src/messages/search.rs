//! Paged searches for messages.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use trellis_api::{Problem, messages::MessageState, search::Filter};
use trellis_queue::{KeyFilter, MessageCursor, managed::MessageView};
use trellis_types::{JobId, TubeName};

use crate::local::StateView;

/// The most messages that one read examines, because `apply` is blocked meanwhile.
pub(crate) const EXAMINED_MAX: usize = 10_000;

/// The [`MessageCursor::primary`] of a position of [`search_by_id`].
const BY_ID: u64 = 1;

/// The position of a search within one state. Dead messages are searched first in the queue, then
/// in its dead-letter queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SearchPosition {
    in_dead_letter_queue: bool,
    cursor: Option<MessageCursor>,
}

impl SearchPosition {
    /// Whether [`search_by_id`] can continue here, or has not begun.
    pub(crate) fn is_by_id(self) -> bool {
        self.cursor.is_none_or(|cursor| cursor.primary == BY_ID)
    }

    /// Skips the rest of the queue's own dead messages.
    pub(crate) fn in_dead_letter_queue(self) -> Self {
        Self {
            in_dead_letter_queue: true,
            cursor: self.cursor.filter(|_| self.in_dead_letter_queue),
        }
    }
}

/// One page of results.
pub(crate) struct SearchPage {
    pub(crate) messages: Vec<MessageView>,
    /// Where to continue; `None` at the end.
    pub(crate) next: Option<SearchPosition>,
    pub(crate) examined: usize,
}

/// Whether [`Filter::except_sources`] omits a message from the results for `queue`. A source that
/// the caller may not read does not count, because the caller would not find the message there.
pub(crate) fn is_left_to_source(
    replica: &StateView<'_>,
    queue: &TubeName,
    filter: &Filter,
    message: &MessageView,
) -> bool {
    filter.except_sources.as_ref().is_some_and(|prefix| {
        let source = replica.machine.listing_source(message.job);
        source.is_some_and(|source| {
            source != queue
                && source.as_str().starts_with(prefix)
                && replica.visibility.includes(source)
        })
    })
}

/// Finds up to `limit` matching messages in one state, examining at most `examined_max`. Returns
/// `None` if the queue or tube does not exist.
///
/// `keys` only saves work. Just the ready messages have an index by key, so `matches` must check
/// the key too.
pub(crate) fn search(
    replica: &StateView<'_>,
    queue: &TubeName,
    state: MessageState,
    keys: KeyFilter<'_>,
    position: SearchPosition,
    (limit, examined_max): (usize, usize),
    matches: impl Fn(&MessageView) -> bool,
) -> Option<SearchPage> {
    let machine = replica.machine;
    let mut found = SearchPage {
        messages: Vec::new(),
        next: None,
        examined: 0,
    };
    if !position.in_dead_letter_queue {
        let from = position.cursor;
        let list = match state {
            MessageState::Ready => {
                machine.ready_messages(queue, keys, from, (limit, examined_max), &matches)?
            }
            _ => machine.messages(queue, state.into(), from, limit, examined_max, &matches)?,
        };
        found.messages = list.messages;
        found.examined = list.examined;
        let cursor = list.next;
        found.next = cursor.map(|_| SearchPosition {
            in_dead_letter_queue: false,
            cursor,
        });
        if found.next.is_some() || state != MessageState::Dead {
            return Some(found);
        }
    }
    let cursor = position.in_dead_letter_queue().cursor;
    let (limit, examined_max) = (limit - found.messages.len(), examined_max - found.examined);
    let matches = |view: &MessageView| matches(&replica.visibility.redact(view));
    if let Some(list) = machine.dead_letters(queue, cursor, limit, examined_max, matches) {
        let redact = |view| replica.visibility.redact(view).into_owned();
        found.messages.extend(list.messages.iter().map(redact));
        found.examined += list.examined;
        let cursor = list.next;
        found.next = cursor.map(|_| SearchPosition {
            in_dead_letter_queue: true,
            cursor,
        });
    }
    Some(found)
}

/// As [`search`], for all states at once, in the order of the IDs. This misses no message that
/// changes its state between two pages.
pub(crate) fn search_by_id(
    replica: &StateView<'_>,
    queue: &TubeName,
    keys: KeyFilter<'_>,
    position: SearchPosition,
    bounds: (usize, usize),
    matches: impl Fn(&MessageView) -> bool,
) -> SearchPage {
    let first = JobId(position.cursor.map_or(0, |cursor| cursor.job));
    let matches = |view: &MessageView| matches(&replica.visibility.redact(view));
    let list = replica
        .machine
        .messages_by_id(queue, keys, first, bounds, matches);
    let redact = |view| replica.visibility.redact(view).into_owned();
    SearchPage {
        messages: list.messages.iter().map(redact).collect(),
        next: list.next.map(|cursor| SearchPosition {
            in_dead_letter_queue: false,
            cursor: Some(MessageCursor {
                primary: BY_ID,
                ..cursor
            }),
        }),
        examined: list.examined,
    }
}

/// As [`search`], for the messages that have a key, in one phase or in all. The messages of each
/// key are returned in order of arrival.
pub(crate) fn search_keyed(
    replica: &StateView<'_>,
    queue: &TubeName,
    keys: KeyFilter<'_>,
    phase: Option<trellis_queue::managed::Phase>,
    position: SearchPosition,
    bounds: (usize, usize),
    matches: impl Fn(&MessageView) -> bool,
) -> Option<SearchPage> {
    let list =
        replica
            .machine
            .keyed_messages(queue, keys, phase, position.cursor, bounds, matches)?;
    let next = list.next.map(|cursor| SearchPosition {
        in_dead_letter_queue: false,
        cursor: Some(cursor),
    });
    Some(SearchPage {
        messages: list.messages,
        next,
        examined: list.examined,
    })
}

impl fmt::Display for SearchPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MessageCursor {
            message_group,
            primary,
            secondary,
            job,
        } = self.cursor.unwrap_or_default();
        let in_dead_letter_queue = u8::from(self.in_dead_letter_queue);
        let has_cursor = u8::from(self.cursor.is_some());
        write!(
            f,
            "{in_dead_letter_queue}-{has_cursor}-{message_group}-{primary}-{secondary}-{job}"
        )
    }
}

impl FromStr for SearchPosition {
    type Err = Problem;

    fn from_str(text: &str) -> Result<Self, Problem> {
        let numbers = text.split('-').map(str::parse);
        let numbers: Vec<u64> = numbers.collect::<Result<_, _>>().unwrap_or_default();
        let [
            in_dead_letter_queue @ 0..=1,
            has_cursor @ 0..=1,
            message_group,
            primary,
            secondary,
            job,
        ] = numbers[..]
        else {
            let detail =
                format!("invalid cursor {text:?}; expected the `next` value of the previous page");
            return Err(Problem::malformed("cursor", detail));
        };
        let cursor = MessageCursor {
            message_group,
            primary,
            secondary,
            job,
        };
        Ok(Self {
            in_dead_letter_queue: in_dead_letter_queue == 1,
            cursor: (has_cursor == 1).then_some(cursor),
        })
    }
}

impl Serialize for SearchPosition {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for SearchPosition {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse()
            .map_err(|_| serde::de::Error::custom("invalid position"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_survives_formatting() {
        let cursor = MessageCursor {
            message_group: 1,
            primary: 2,
            secondary: u64::MAX,
            job: 4,
        };
        for position in [
            SearchPosition::default(),
            SearchPosition {
                in_dead_letter_queue: true,
                cursor: Some(cursor),
            },
        ] {
            assert_eq!(
                position
                    .to_string()
                    .parse::<SearchPosition>()
                    .expect("a valid position"),
                position
            );
        }
        for invalid in ["", "1", "2-0-0-0-0-0", "0-0-0-0-0-0-0", "0-0-0-0-0-x"] {
            assert!(invalid.parse::<SearchPosition>().is_err(), "{invalid}");
        }
    }
}
