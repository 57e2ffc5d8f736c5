//! Managed queues in the state machine (design 16).
//!
//! A managed queue is a tube with a policy for retries, dead letters and limits. `apply` enforces the policy, so it
//! also holds for unmodified beanstalkd workers. A job in a queue is called a *message*. Messages arrive by a send or a
//! `put`, and are delivered by a pull or a `reserve`. A pull can take a *lease*, which is a reservation that belongs to
//! no session. The worker then *settles* the delivery by reporting its outcome.
//!
//! A queue uses its tube's indexes for ready, delayed and buried jobs. Its other state is in [`ManagedQueue`], which a
//! plain tube does not have.
//!
//! A command can allow further deliveries without making a message ready, for example by freeing a concurrency slot. It
//! then adds the queue to `queues_to_dispatch`. [`Machine::dispatch_pending_queues`] serves the waiters of those queues
//! after each command and timer.

mod activity;
mod arrival_order;
mod bulk;
mod configure;
mod counters;
mod dead_letters;
mod dedup;
mod delete;
mod deliver;
pub(super) mod digest;
mod documents;
mod expiry;
mod fail;
mod faults;
mod history;
mod load;
mod memory;
mod message_group;
mod query;
mod report;
mod retention;
mod send;
mod settle;
mod shared_turn;
mod timeout;
mod trailer;

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{JobId, Timestamp, TubeName};

use super::{Machine, jobs::ReadyKey};
use crate::{
    TubeId,
    managed::{Counters, MessageGroupId, QueueConfig, Resolution, TimeSeries},
};

use arrival_order::ArrivalOrder;
pub(super) use dead_letters::DeadLetterIndex;
pub(super) use dedup::DedupTable;
pub(super) use documents::DocumentTable;
use expiry::AgeIndex;
pub(super) use fail::Failure;
pub(super) use faults::AbandonReason;
use history::QueueHistory;
pub(super) use load::{PendingQueueRows, is_lease};
pub(super) use memory::PULL_WORKER_BYTES;
pub(super) use message_group::MessageGroup;
pub use query::{MessageCursor, MessageViewPage};
pub(super) use report::EntryReport;
pub(super) use settle::RemovalReason;
pub(super) use shared_turn::UNKEYED;

/// The state that a managed queue has in addition to its tube.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ManagedQueue {
    pub(super) config: QueueConfig,
    pub(super) counters: Counters,
    pub(super) stats: QueueStats,
    pub(super) history: QueueHistory,
    /// The message group of each key that has messages.
    pub(super) message_group_ids: BTreeMap<String, MessageGroupId>,
    /// The ready messages that have a key, by message group. If a message group may deliver, its first ready message,
    /// the *head*, is also in the tube's ready set.
    pub(super) keyed_ready: BTreeSet<(MessageGroupId, ReadyKey)>,
    /// The number of heads in the tube's ready set, including `unkeyed_head`.
    pub(super) head_count: usize,
    pub(super) arrival_order: ArrivalOrder,
    /// Whether the ready messages without a key share one round-robin turn. They are then in `keyed_ready`, under
    /// [`UNKEYED`].
    pub(super) shares_turn: bool,
    /// The first message of that shared turn, as it is stored in the tube's ready set.
    pub(super) unkeyed_head: Option<ReadyKey>,
    /// Present from feature level 4, if the queue has a retention period.
    pub(super) age_index: Option<AgeIndex>,
    /// The number of queues that use this one as their dead-letter queue.
    pub(super) dead_letter_sources: u32,
}

/// A queue's statistics over time, with one series for each resolution.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct QueueStats {
    minutes: TimeSeries,
    hours: TimeSeries,
    days: TimeSeries,
}

impl QueueStats {
    pub(super) fn series(&self, resolution: Resolution) -> &TimeSeries {
        match resolution {
            Resolution::Minute => &self.minutes,
            Resolution::Hour => &self.hours,
            Resolution::Day => &self.days,
        }
    }

    pub(super) fn series_mut(&mut self, resolution: Resolution) -> &mut TimeSeries {
        match resolution {
            Resolution::Minute => &mut self.minutes,
            Resolution::Hour => &mut self.hours,
            Resolution::Day => &mut self.days,
        }
    }
}

impl ManagedQueue {
    pub(super) fn new(config: QueueConfig) -> Self {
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

    /// Returns whether no delivery may start, because the queue is being deleted or has reached its rate or concurrency
    /// limit.
    pub(super) fn is_delivery_blocked(&self, in_flight: u64) -> bool {
        let policy = &self.config.policy;
        self.config.deleting
            || self.counters.token_bucket.empty_until != Timestamp(0)
            || policy
                .concurrency
                .is_some_and(|limit| in_flight >= u64::from(limit))
    }
}

impl Machine {
    /// Returns `None` if the tube does not exist or is a plain tube.
    pub(super) fn managed(&self, tube: TubeId) -> Option<&ManagedQueue> {
        self.tubes.get(tube)?.managed.as_deref()
    }

    pub(super) fn managed_mut(&mut self, tube: TubeId) -> Option<&mut ManagedQueue> {
        self.tubes.get_mut(tube)?.managed.as_deref_mut()
    }

    /// Returns whether the tube is a managed queue and the cluster has reached feature level 3.
    pub(super) fn is_level_3_queue(&self, tube: TubeId) -> bool {
        self.at_level_3() && self.managed(tube).is_some()
    }

    /// Rebuilds the indexes that differ between feature levels 2 and 3.
    pub(super) fn reindex_queues(&mut self) {
        self.reindex_deadlines();
        let queues = self.tubes.iter().filter(|(_, tube)| tube.managed.is_some());
        for tube in queues.map(|(id, _)| id).collect::<Vec<_>>() {
            self.reindex_unkeyed(tube);
            if self.is_fifo(tube) {
                self.invalidate_all_heads(tube);
            }
        }
    }

    /// Returns `None` if the tube does not exist or is a plain tube.
    pub(super) fn queue_named(&self, name: &TubeName) -> Option<TubeId> {
        let tube = *self.tube_ids.get(name)?;
        self.managed(tube).map(|_| tube)
    }

    /// Returns the managed queue that contains the job, or `None` if the job does not exist or is in a plain tube.
    pub(super) fn queue_of(&self, job: JobId) -> Option<TubeId> {
        let tube = self.jobs.get(job)?.tube;
        self.managed(tube).map(|_| tube)
    }

    /// Finishes a command or timer. Discards the returned messages that have expired, serves the waiters of
    /// `queues_to_dispatch`, and updates the heads of message groups.
    pub(super) fn dispatch_pending_queues(&mut self, out: &mut crate::Outcome) {
        self.expire_returned_messages(out);
        while let Some(tube) = self.queues_to_dispatch.pop_first() {
            self.dispatch(tube, out);
        }
        self.refresh_heads();
    }
}
