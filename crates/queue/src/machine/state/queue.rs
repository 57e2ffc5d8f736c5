//! The state of a managed queue: its configuration, statistics, history segments and indexes.

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{JobId, Timestamp};

use super::{jobs::ReadyKey, message_groups::ArrivalOrder};
use crate::managed::{
    Counters, HistorySegment, MessageGroupId, QueueConfig, Resolution, TimeSeries,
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
    /// The ready messages that have a key, by message group. If a message group may deliver, its
    /// first ready message, the *head*, is also in the tube's ready set.
    pub(crate) keyed_ready: BTreeSet<(MessageGroupId, ReadyKey)>,
    /// The number of heads in the tube's ready set, including `unkeyed_head`.
    pub(crate) head_count: usize,
    pub(crate) arrival_order: ArrivalOrder,
    /// Whether the ready messages without a key share one round-robin turn. They are then in
    /// `keyed_ready`, under [`UNKEYED`](super::message_groups::UNKEYED).
    pub(crate) shares_turn: bool,
    /// The first message of that shared turn, as it is stored in the tube's ready set.
    pub(crate) unkeyed_head: Option<ReadyKey>,
    /// Present from feature level 4, if the queue has a retention period.
    pub(crate) age_index: Option<AgeIndex>,
    /// The number of queues that use this one as their dead-letter queue.
    pub(crate) dead_letter_sources: u32,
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
            head_count: 0,
            arrival_order: ArrivalOrder::default(),
            shares_turn: false,
            unkeyed_head: None,
            age_index: None,
            dead_letter_sources: 0,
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
    /// When the oldest segment expires.
    pub(crate) expires_at: Option<Timestamp>,
}

/// Indexes a queue's waiting messages by age, so that they can be expired.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AgeIndex {
    /// Sorted by the start of their retention period.
    pub(crate) messages: BTreeSet<(Timestamp, JobId)>,
    /// When the oldest message expires.
    pub(crate) timer: Option<Timestamp>,
}
