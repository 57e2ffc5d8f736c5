//! Message groups, and the index of each key's messages in order of arrival (design 16.4;
//! ADR 0016).

use std::collections::BTreeSet;

use trellis_types::{JobId, Priority, Timestamp};

use super::{counts::reduce, jobs::ReadyKey};
use crate::{
    JobState, TubeId,
    managed::{MessageGroupId, MessageGroupRow, PerKeyPolicy},
};

/// The messages of one key in one queue.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MessageGroup {
    pub(crate) tube: TubeId,
    pub(crate) key: String,
    /// The key's position in the round-robin of a fair queue; lower values are served first. 0 if
    /// the queue is not fair or the key has no position yet.
    pub(crate) order: u64,
    /// The number of its messages, in any state.
    pub(crate) messages: u64,
    pub(crate) ready: u32,
    /// What the queue's [`KeyIndex`] has recorded for this key.
    pub(crate) indexed: IndexedKey,
    /// See [`MessageGroupRow::limited_until`].
    pub(crate) limited_until: Timestamp,
    pub(crate) in_flight: u32,
    /// The number of delayed messages that have been delivered before.
    pub(crate) in_backoff: u32,
    /// The message that may be delivered next, as it is stored in the queue's heads.
    pub(crate) head: Option<ReadyKey>,
}

impl MessageGroup {
    pub(crate) fn new(tube: TubeId, key: String, order: u64) -> Self {
        Self {
            tube,
            key,
            order,
            messages: 0,
            ready: 0,
            indexed: IndexedKey::default(),
            limited_until: Timestamp(0),
            in_flight: 0,
            in_backoff: 0,
            head: None,
        }
    }

    /// Returns how many more messages may be in flight.
    pub(crate) fn free_slots(&self, per_key: &PerKeyPolicy) -> u32 {
        let in_backoff = if per_key.ordered { self.in_backoff } else { 0 };
        (per_key.in_flight_max()).saturating_sub(self.in_flight.saturating_add(in_backoff))
    }

    pub(crate) fn is_rate_limited(&self) -> bool {
        self.limited_until != Timestamp(0)
    }

    pub(crate) fn row(&self, id: MessageGroupId) -> MessageGroupRow {
        MessageGroupRow {
            id,
            tube: self.tube,
            key: self.key.clone(),
            order: self.order,
            limited_until: self.limited_until,
        }
    }
}

/// Sorts keys by their first ready message: by its priority, then the key's number of messages in
/// flight, then its job ID (oldest first). A message that replaced another uses the ID of the
/// original message.
type HeadAge = (Priority, u32, JobId);

/// Indexes and totals over a queue's keys, so that no command or query has to visit every key. They
/// are derived from the stored state, and so exist at every feature level. A key's entries are
/// updated when its next deliverable message is recomputed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KeyIndex {
    /// In a fair queue, the keys that have a deliverable message, sorted by [`HeadAge`] instead of
    /// in round-robin order.
    pub(crate) by_age: BTreeSet<(HeadAge, MessageGroupId)>,
    /// The keys with at least two messages, sorted by their number of messages. Many queues have
    /// only one message per key, and so need no entries here.
    pub(crate) by_size: BTreeSet<(u64, MessageGroupId)>,
    pub(crate) demand: Demand,
}

/// Counts a queue's *startable* messages: the ready messages that the concurrency limits of their
/// keys would allow to start now.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Demand {
    pub(crate) messages: u64,
    /// The number of ready messages that the per-key concurrency limit would let start now. Each
    /// key counts at most its rate limit's burst size, or 0 while it waits for a token.
    pub(crate) within_burst: u64,
    /// The number of keys that have a ready message and whose concurrency limit would let it start.
    pub(crate) keys: u64,
}

/// One key's part of a [`KeyIndex`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct IndexedKey {
    age: Option<HeadAge>,
    size: u64,
    pub(crate) startable: u32,
    within_burst: u32,
}

impl Demand {
    fn add(&mut self, key: IndexedKey) {
        self.messages = self.messages.saturating_add(key.startable.into());
        self.within_burst = self.within_burst.saturating_add(key.within_burst.into());
        self.keys = self.keys.saturating_add((key.startable > 0).into());
    }

    pub(crate) fn remove(&mut self, key: IndexedKey) {
        reduce(&mut self.messages, key.startable.into());
        reduce(&mut self.within_burst, key.within_burst.into());
        reduce(&mut self.keys, (key.startable > 0).into());
    }
}

impl KeyIndex {
    pub(crate) fn update(
        &mut self,
        id: MessageGroupId,
        group: &mut MessageGroup,
        per_key: &PerKeyPolicy,
        age: Option<HeadAge>,
    ) {
        let startable = group.ready.min(group.free_slots(per_key));
        let burst = per_key.rate.map_or(u32::MAX, |rate| rate.burst);
        let new = IndexedKey {
            age,
            size: group.messages,
            startable,
            within_burst: if group.is_rate_limited() {
                0
            } else {
                startable.min(burst)
            },
        };
        let old = std::mem::replace(&mut group.indexed, new);
        self.demand.remove(old);
        self.demand.add(new);
        let [old_size, new_size] = [old, new].map(|key| (key.size > 1).then_some(key.size));
        reposition(&mut self.by_size, id, old_size, new_size);
        reposition(&mut self.by_age, id, old.age, new.age);
    }
}

fn reposition<T: Ord>(
    index: &mut BTreeSet<(T, MessageGroupId)>,
    id: MessageGroupId,
    old: Option<T>,
    new: Option<T>,
) {
    if old != new {
        if let Some(old) = old {
            index.remove(&(old, id));
        }
        index.extend(new.map(|new| (new, id)));
    }
}

/// The message group, the message's order number, and its ID.
pub(crate) type ArrivalKey = (MessageGroupId, u64, JobId);

/// A queue's keyed messages in order of arrival. The ready ones have their own set, so that a key's
/// first ready message is found without a scan.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ArrivalOrder {
    ready: BTreeSet<ArrivalKey>,
    pub(crate) not_ready: BTreeSet<ArrivalKey>,
}

impl ArrivalOrder {
    pub(crate) fn set_for_state(&mut self, state: JobState) -> &mut BTreeSet<ArrivalKey> {
        match state {
            JobState::Ready => &mut self.ready,
            _ => &mut self.not_ready,
        }
    }

    /// Returns whether the message group has a message, in any state, behind `position`.
    pub(crate) fn has_later(&self, position: ArrivalKey) -> bool {
        let next = self
            .starting_at(position, true)
            .find(|other| **other != position);
        next.is_some_and(|(group, ..)| *group == position.0)
    }

    pub(crate) fn first_ready(&self, message_group: MessageGroupId) -> Option<JobId> {
        let (found, _, job) = self.ready.range((message_group, 0, JobId(0))..).next()?;
        (*found == message_group).then_some(*job)
    }

    pub(crate) fn not_ready(
        &self,
        message_group: MessageGroupId,
    ) -> impl Iterator<Item = JobId> + '_ {
        let positions = self.not_ready.range((message_group, 0, JobId(0))..);
        positions.map_while(move |(found, _, job)| (*found == message_group).then_some(*job))
    }

    /// Merges both sets in order, beginning at `start`. Leaves out the ready messages unless
    /// `with_ready` is set.
    pub(crate) fn starting_at(
        &self,
        start: ArrivalKey,
        with_ready: bool,
    ) -> impl Iterator<Item = &ArrivalKey> {
        let mut ready = self
            .ready
            .range(start..)
            .take_while(move |_| with_ready)
            .peekable();
        let mut not_ready = self.not_ready.range(start..).peekable();
        std::iter::from_fn(move || {
            let next = ready.next_if(|ready| not_ready.peek().is_none_or(|other| ready < other));
            next.or_else(|| not_ready.next())
        })
    }
}
