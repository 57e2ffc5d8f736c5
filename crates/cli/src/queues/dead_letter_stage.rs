//! The parts of a list of dead letters. The API lists a queue's own dead letters as dead, but those
//! that it holds for other queues by their state in this queue.

use trellis_api::messages::{Message, MessageState};

/// One part of the list. A cursor begins with the prefix of its stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Own,
    HeldReady,
    HeldDelayed,
}

impl Stage {
    pub(super) const ALL: [Self; 3] = [Self::Own, Self::HeldReady, Self::HeldDelayed];

    /// Splits a cursor into its stage and the API's cursor within that.
    pub(super) fn split(cursor: &str) -> (Self, Option<String>) {
        let mut stages = Self::ALL.into_iter().rev();
        let found = stages.find_map(|stage| Some((stage, cursor.strip_prefix(stage.prefix())?)));
        let (stage, position) = found.unwrap_or((Self::Own, cursor));
        (stage, (!position.is_empty()).then(|| position.to_owned()))
    }

    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::Own => "",
            Self::HeldReady => "held:",
            Self::HeldDelayed => "held-delayed:",
        }
    }

    pub(super) fn state(self) -> MessageState {
        match self {
            Self::Own => MessageState::Dead,
            Self::HeldReady => MessageState::Ready,
            Self::HeldDelayed => MessageState::Delayed,
        }
    }

    /// Whether a message that the API has listed in this stage belongs to the list.
    pub(super) fn includes(self, message: &Message) -> bool {
        self == Self::Own || message.died.is_some()
    }
}
