//! Paged searches for messages.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use trellis_api::{Problem, messages::MessageState};
use trellis_queue::{Cursor, managed::MessageView};
use trellis_types::TubeName;

use crate::local::StateView;

/// The most messages that one read examines, because `apply` is blocked meanwhile.
pub(crate) const EXAMINED_MAX: usize = 10_000;

/// The position of a search within one state. Dead messages are searched first in the queue, then in its dead-letter
/// queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    in_dead_letter_queue: bool,
    cursor: Option<Cursor>,
}

/// One page of results.
pub(crate) struct Found {
    pub(crate) messages: Vec<MessageView>,
    /// Where to continue; `None` at the end.
    pub(crate) next: Option<Position>,
    pub(crate) examined: usize,
}

/// Finds the messages in one state. Returns `None` if the queue or tube does not exist.
pub(crate) fn search(
    replica: &StateView<'_>,
    queue: &TubeName,
    state: MessageState,
    position: Position,
    (limit, examine): (usize, usize),
    matches: impl Fn(&MessageView) -> bool,
) -> Option<Found> {
    let machine = replica.machine;
    let mut found = Found {
        messages: Vec::new(),
        next: None,
        examined: 0,
    };
    if !position.in_dead_letter_queue {
        let phase = state.into();
        let list = machine.messages(queue, phase, position.cursor, limit, examine, &matches)?;
        found.messages = list.messages;
        found.examined = list.examined;
        let cursor = list.next;
        found.next = cursor.map(|_| Position {
            in_dead_letter_queue: false,
            cursor,
        });
        if found.next.is_some() || state != MessageState::Dead {
            return Some(found);
        }
    }
    let cursor = position.cursor.filter(|_| position.in_dead_letter_queue);
    let (limit, examine) = (limit - found.messages.len(), examine - found.examined);
    if let Some(list) = machine.dead_letters(queue, cursor, limit, examine, &matches) {
        found.messages.extend(list.messages);
        found.examined += list.examined;
        let cursor = list.next;
        found.next = cursor.map(|_| Position {
            in_dead_letter_queue: true,
            cursor,
        });
    }
    Some(found)
}

/// Finds the keyed messages of a queue in one phase or all, each key in order of arrival.
pub(crate) fn search_keyed(
    replica: &StateView<'_>,
    queue: &TubeName,
    phase: Option<trellis_queue::managed::Phase>,
    position: Position,
    (limit, examine): (usize, usize),
    matches: impl Fn(&MessageView) -> bool,
) -> Option<Found> {
    let list =
        replica
            .machine
            .keyed_messages(queue, phase, position.cursor, limit, examine, matches)?;
    let next = list.next.map(|cursor| Position {
        in_dead_letter_queue: false,
        cursor: Some(cursor),
    });
    Some(Found {
        messages: list.messages,
        next,
        examined: list.examined,
    })
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cursor {
            lane,
            first,
            second,
            job,
        } = self.cursor.unwrap_or_default();
        let in_dead_letter_queue = u8::from(self.in_dead_letter_queue);
        let has_cursor = u8::from(self.cursor.is_some());
        write!(
            f,
            "{in_dead_letter_queue}-{has_cursor}-{lane}-{first}-{second}-{job}"
        )
    }
}

impl FromStr for Position {
    type Err = Problem;

    fn from_str(text: &str) -> Result<Self, Problem> {
        let numbers = text.split('-').map(str::parse);
        let numbers: Vec<u64> = numbers.collect::<Result<_, _>>().unwrap_or_default();
        let [
            in_dead_letter_queue @ 0..=1,
            has_cursor @ 0..=1,
            lane,
            first,
            second,
            job,
        ] = numbers[..]
        else {
            let detail =
                format!("invalid cursor {text:?}; expected the `next` value of the previous page");
            return Err(Problem::malformed("cursor", detail));
        };
        let cursor = Cursor {
            lane,
            first,
            second,
            job,
        };
        Ok(Self {
            in_dead_letter_queue: in_dead_letter_queue == 1,
            cursor: (has_cursor == 1).then_some(cursor),
        })
    }
}

impl Serialize for Position {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Position {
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
        let cursor = Cursor {
            lane: 1,
            first: 2,
            second: u64::MAX,
            job: 4,
        };
        for position in [
            Position::default(),
            Position {
                in_dead_letter_queue: true,
                cursor: Some(cursor),
            },
        ] {
            assert_eq!(
                position.to_string().parse::<Position>().expect("a place"),
                position
            );
        }
        for wrong in ["", "1", "2-0-0-0-0-0", "0-0-0-0-0-0-0", "0-0-0-0-0-x"] {
            assert!(wrong.parse::<Position>().is_err(), "{wrong}");
        }
    }
}
