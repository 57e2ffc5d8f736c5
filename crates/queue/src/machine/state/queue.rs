//! The state of a managed queue: its configuration, statistics, history segments and indexes.

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{JobId, Timestamp};

use super::{
    jobs::{ReadyKey, WaitingCursor},
    message_groups::{ArrivalOrder, KeyIndex},
};
use crate::managed::{
    Counters, HistorySegment, MessageGroupId, PerKeyPolicy, QueueConfig, Resolution, TimeSeries,
};

/// The state that a managed queue has in addition to its tube.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ManagedQueue {
    pub(crate) config: QueueConfig,
    pub(crate) counters: Counters,
    pub(crate) stats: QueueStats,
    pub(crate) history: QueueHistory,
    /// The message group of each key that has messages.
    pub(crate) message_group_ids: BTreeMap<String, MessageGroupId>,
    /// The ready messages that have a key, by message group.
    pub(crate) keyed_ready: BTreeSet<(MessageGroupId, ReadyKey)>,
    /// The number of messages in flight that have a key.
    pub(crate) keyed_in_flight: u64,
    pub(crate) key_index: KeyIndex,
    /// The first ready message of each message group that may deliver, and `unkeyed_head`.
    pub(crate) heads: BTreeSet<ReadyKey>,
    pub(crate) arrival_order: ArrivalOrder,
    /// Whether the ready messages without a key share one round-robin turn.
    pub(crate) shares_turn: bool,
    /// The first message of that shared turn, as it is stored in `heads`.
    pub(crate) unkeyed_head: Option<ReadyKey>,
    /// Present if the queue has a retention period.
    pub(crate) age_index: Option<AgeIndex>,
    /// The number of queues that use this one as their dead-letter queue.
    pub(crate) dead_letter_sources: u32,
    /// The number of jobs that have reserved memory for recording a failure, but have not used it
    /// yet because no `Attributes` are stored for them.
    pub(crate) unused_failure_reserves: u64,
}

impl ManagedQueue {
    pub(crate) fn new(config: QueueConfig) -> Self {
        Self {
            config,
            counters: Counters::default(),
            stats: QueueStats::default(),
            history: QueueHistory::default(),
            message_group_ids: BTreeMap::new(),
            keyed_ready: BTreeSet::new(),
            keyed_in_flight: 0,
            key_index: KeyIndex::default(),
            heads: BTreeSet::new(),
            arrival_order: ArrivalOrder::default(),
            shares_turn: false,
            unkeyed_head: None,
            age_index: None,
            dead_letter_sources: 0,
            unused_failure_reserves: 0,
        }
    }

    /// Returns the rules that a message group follows. They lag behind the queue's policy while a
    /// change is being applied.
    pub(crate) fn per_key_of(&self, id: MessageGroupId) -> PerKeyPolicy {
        match self.counters.reindexing.keys {
            Some(change) if id < change.next => change.new,
            Some(change) => change.old,
            None => self.config.policy.per_key,
        }
    }

    /// Returns the keys that have ready messages, oldest first.
    pub(crate) fn ready_keys(&self) -> impl Iterator<Item = MessageGroupId> {
        let first_from = |id| {
            let mut ready = self
                .keyed_ready
                .range((MessageGroupId(id), ReadyKey::FIRST)..);
            ready.next().map(|(id, _)| *id)
        };
        std::iter::successors(first_from(0), move |id| first_from(id.0.checked_add(1)?))
    }

    /// Returns whether a key with this many messages refuses further ones.
    pub(crate) fn is_key_full(&self, messages: u64) -> bool {
        let limit = self.config.policy.per_key.messages_max;
        limit.is_some_and(|limit| messages >= limit)
    }

    pub(crate) fn replace_head(&mut self, old: Option<ReadyKey>, new: Option<ReadyKey>) {
        if old != new {
            if let Some(old) = old {
                self.heads.remove(&old);
            }
            self.heads.extend(new);
        }
    }

    /// Returns whether no delivery may start, because the queue is being deleted or has reached its
    /// rate or concurrency limit.
    pub(crate) fn is_delivery_blocked(&self, in_flight: u64) -> bool {
        let policy = &self.config.policy;
        self.config.deleting
            || self.counters.token_bucket.empty_until != Timestamp(0)
            || policy
                .concurrency
                .is_some_and(|limit| in_flight >= u64::from(limit))
    }
}

/// A queue's statistics over time, with one series for each resolution.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct QueueStats {
    minutes: TimeSeries,
    hours: TimeSeries,
    days: TimeSeries,
}

impl QueueStats {
    pub(crate) fn series(&self, resolution: Resolution) -> &TimeSeries {
        match resolution {
            Resolution::Minute => &self.minutes,
            Resolution::Hour => &self.hours,
            Resolution::Day => &self.days,
        }
    }

    pub(crate) fn series_mut(&mut self, resolution: Resolution) -> &mut TimeSeries {
        match resolution {
            Resolution::Minute => &mut self.minutes,
            Resolution::Hour => &mut self.hours,
            Resolution::Day => &mut self.days,
        }
    }
}

/// The history segments of one queue.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct QueueHistory {
    pub(crate) segments: BTreeMap<u64, HistorySegment>,
    pub(crate) bytes: u64,
    /// When the next segment expires.
    pub(crate) expires_at: Option<Timestamp>,
}

/// Indexes a queue's waiting messages by age, so that they can be expired.
#[derive(Clone, Debug, Default)]
pub(crate) struct AgeIndex {
    /// Sorted by the start of their retention period.
    pub(crate) messages: BTreeSet<(Timestamp, JobId)>,
    /// When the oldest message expires.
    pub(crate) timer: Option<Timestamp>,
    /// Where the scan that builds the index continues, or `None` if it is complete. Loading builds
    /// the whole index, so nodes differ in this, and no outcome may depend on an incomplete index.
    pub(crate) scan: Option<WaitingCursor>,
}

impl PartialEq for AgeIndex {
    fn eq(&self, other: &Self) -> bool {
        let is_incomplete = self.scan.is_some() || other.scan.is_some();
        self.timer == other.timer && (is_incomplete || self.messages == other.messages)
    }
}
