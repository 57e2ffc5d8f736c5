//! The state of the replicated state machine, and its entry point, [`Machine::apply`]. The submodules implement the
//! commands.
//!
//! The state has two forms. In memory, it consists of jobs, tubes and sessions, with indexes and timers derived from
//! them. For storage and snapshots, it is a set of [`Row`](crate::Row)s, from which [`Machine::load`] rebuilds an equal
//! machine.
//!
//! Code that changes a row calls `mark_dirty` first. At the end of each entry, `emit_changes` reports the dirty rows to
//! the caller and updates the digest.
//!
//! Invariants between entries:
//! - The indexes, timers and counts match the rows. [`Machine::check`] verifies this.
//! - The digest is the wrapping sum of the fingerprints of all rows.
//! - No session is blocked on a tube that has a deliverable job, unless its node is suspended.

mod batch;
mod check;
mod digest;
mod incarnation;
mod jobs;
mod kick;
mod leader;
mod load;
mod managed;
mod name_map;
mod orphans;
mod pause;
mod put;
mod query;
mod reference;
mod reserve;
mod routing;
mod session;
mod settle;
mod timers;
mod transition;
mod tube;
mod tubes;
mod waiters;
mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use trellis_types::{
    Epoch, IncarnationId, JobId, NodeId, Seconds, SessionId, Timestamp, TubeName, limits,
};

pub use load::LoadError;
pub use managed::{MessageCursor, MessageViewPage};

use crate::{
    Change, Entry, EntryContent, JobState, Key, LEVEL_3, LEVEL_4, MetaRow, Outcome, RoutingTable,
    TubeId, WorkerInfo,
    managed::{Attributes, MessageGroupId},
};
use incarnation::IncarnationState;
use jobs::Jobs;
use managed::{DeadLetterIndex, DedupTable, DocumentTable, EntryReport, MessageGroup};
use name_map::NameMap;
use timers::Timers;
use tubes::Tubes;

/// The replicated state machine: all jobs, tubes, sessions and managed queues, but no job bodies (design 3 to 7).
///
/// The same entries produce the same outcomes and state on every node. A beanstalkd command costs O(log n) in the
/// number of jobs, tubes and sessions, for each tube that it lists or job that it moves. A ready job takes about 140
/// bytes.
#[derive(Clone, Debug, PartialEq)]
pub struct Machine {
    meta: MetaRow,
    jobs: Jobs,
    /// The current reservation of each reserved job.
    reservations: BTreeMap<JobId, Reservation>,
    /// The workers of pulled messages, and of messages with an orphaned reservation. For other reservations, the
    /// session has the worker.
    pull_workers: BTreeMap<JobId, Arc<WorkerInfo>>,
    /// For each job, the number of its reservations that no client received. Few jobs have an entry.
    undelivered: BTreeMap<JobId, u32>,
    /// The lengths of the trailers (design 16.8). They are not part of `attributes`, because a move to a plain tube
    /// drops those.
    trailers: BTreeMap<JobId, u32>,
    tubes: Tubes,
    tube_ids: NameMap<TubeId>,
    /// The highest epoch that each node has ever opened, so that no epoch is opened twice.
    highest_epochs: BTreeMap<NodeId, Epoch>,
    /// The open incarnations. A node has at most one, with its highest epoch.
    incarnations: BTreeMap<IncarnationId, IncarnationState>,
    timers: Timers,
    counts: Counts,
    /// The optional attributes of messages in managed queues. A job of a plain tube has none.
    attributes: BTreeMap<JobId, Box<Attributes>>,
    /// The message groups: one for each key of a queue that currently has messages.
    message_groups: BTreeMap<MessageGroupId, MessageGroup>,
    dead_letters: DeadLetterIndex,
    dedup_records: DedupTable,
    documents: DocumentTable,
    /// The queue of each history segment, by segment number and thus oldest first.
    history_segments: BTreeMap<u64, TubeId>,
    report: EntryReport,
    /// The queues that may have a consumer, such as a webhook. Most queues have none, so this avoids scanning all
    /// tubes.
    queues_with_consumers: BTreeSet<TubeId>,
    /// `None` in an unsharded cluster.
    routing: Option<Box<RoutingTable>>,
    /// The message groups whose head, the next message to deliver, may have changed. Empty between entries.
    changed_message_groups: BTreeSet<MessageGroupId>,
    /// The fair queues in which the head of the messages without a key may have changed. Those messages share one turn.
    /// Empty between entries.
    changed_shared_turns: BTreeSet<TubeId>,
    /// The queues whose waiters may have become servable, for example because a concurrency slot, a key or a rate token
    /// was freed. They are dispatched after the current command or timer, so this is empty between entries.
    queues_to_dispatch: BTreeSet<TubeId>,
    /// Messages whose retention period ended during a delivery that has just finished. They are discarded after the
    /// current command or timer.
    returned_expired: Vec<JobId>,
    /// The number of messages that pulls have received in the current entry, not counting the first of each pull.
    extra_pulled: usize,
    /// The wrapping sum of the fingerprints of all rows except those in `dirty`.
    digest: u64,
    /// The rows that the current entry has changed or is about to change. Empty between entries.
    dirty: BTreeSet<Key>,
}

/// A job's current reservation. It has the fields of [`JobState::Reserved`].
#[derive(Clone, Copy, Debug, PartialEq)]
struct Reservation {
    holder: SessionId,
    deadline: Timestamp,
    /// Orders reservations by when they were made.
    sequence: u64,
    /// 0 if it is not recorded.
    reserved_at: Timestamp,
    /// The TTR that was granted when the reservation began, or 0 if it is not recorded.
    initial_ttr: Seconds,
}

impl Reservation {
    fn from_state(state: JobState) -> Option<Self> {
        match state {
            JobState::Reserved {
                holder,
                deadline,
                sequence,
                reserved_at,
                initial_ttr,
            } => Some(Self {
                holder,
                deadline,
                sequence,
                reserved_at,
                initial_ttr,
            }),
            _ => None,
        }
    }

    fn state(self) -> JobState {
        JobState::Reserved {
            holder: self.holder,
            deadline: self.deadline,
            sequence: self.sequence,
            reserved_at: self.reserved_at,
            initial_ttr: self.initial_ttr,
        }
    }
}

/// Running totals, which avoid scanning all tubes or jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Counts {
    ready: u64,
    /// The ready jobs with a priority below [`Priority::URGENT_BELOW`](trellis_types::Priority::URGENT_BELOW).
    urgent: u64,
    buried: u64,
    /// The number of blocked reserves and pulls.
    waiting: u64,
    job_bytes: u64,
    queues: u64,
    /// The memory of attributes, deduplication records and documents, in units of one ready job. Below feature level 3,
    /// commands that add such state count it toward the job limit.
    extra_job_equivalents: u64,
    /// The memory of managed queues and documents. From feature level 3, limits use this instead of
    /// `extra_job_equivalents`.
    managed_bytes: u64,
    /// The total size of all history segments.
    history_bytes: u64,
}

impl Machine {
    /// Returns the state of a new cluster: only the tube `default`, no incarnations, time 0 and default settings.
    pub fn new() -> Self {
        let mut machine = Self::empty(MetaRow {
            next_job: 1,
            next_tube: 1,
            next_sequence: 1,
            jobs_max: limits::JOBS_MAX_DEFAULT,
            job_bytes_max: limits::JOB_BYTES_MAX_DEFAULT,
            tubes_max: limits::TUBES_MAX_DEFAULT,
            watch_names_max: u32::try_from(limits::WATCH_NAMES_MAX_DEFAULT).unwrap_or(u32::MAX),
            ..MetaRow::default()
        });
        machine.create_tube(TubeName::default_tube());
        machine.dirty.clear();
        machine.digest = machine.compute_digest();
        machine
    }

    /// Returns a machine without any tubes, not even `default`.
    fn empty(meta: MetaRow) -> Self {
        Self {
            meta,
            jobs: Jobs::default(),
            reservations: BTreeMap::new(),
            pull_workers: BTreeMap::new(),
            undelivered: BTreeMap::new(),
            trailers: BTreeMap::new(),
            tubes: Tubes::default(),
            tube_ids: NameMap::default(),
            highest_epochs: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            timers: Timers::default(),
            counts: Counts::default(),
            attributes: BTreeMap::new(),
            message_groups: BTreeMap::new(),
            dead_letters: DeadLetterIndex::default(),
            dedup_records: DedupTable::default(),
            documents: DocumentTable::default(),
            history_segments: BTreeMap::new(),
            report: EntryReport::default(),
            queues_with_consumers: BTreeSet::new(),
            routing: None,
            changed_message_groups: BTreeSet::new(),
            changed_shared_turns: BTreeSet::new(),
            queues_to_dispatch: BTreeSet::new(),
            returned_expired: Vec::new(),
            extra_pulled: 0,
            digest: 0,
            dirty: BTreeSet::new(),
        }
    }

    /// Applies one committed entry. The outcome depends only on the state and the entry (design 3 and 4).
    ///
    /// Cluster time advances first, then due timers fire, and then the commands run in order. This cannot fail: a
    /// rejected command gets a reply like any other.
    pub fn apply(&mut self, entry: &Entry) -> Outcome {
        let mut out = Outcome::default();
        // The meta row contains the time, so every entry may change it.
        self.mark_dirty(Key::Meta);
        // A timer that is due before time advances was left over by the previous entry.
        let has_backlog = self.next_due().is_some_and(|at| at <= self.meta.now);
        // A new leader's clock may lag behind its predecessor's, but cluster time never goes backward.
        self.meta.now = self.meta.now.max(entry.timestamp);
        if self.meta.resume_retention(self.meta.now) {
            self.reindex_all_ages();
        }
        self.fire_timers(timer_budget(&entry.content, has_backlog), &mut out);
        match &entry.content {
            EntryContent::Batches(batches) => {
                for batch in batches {
                    self.apply_batch(batch, &mut out);
                }
            }
            EntryContent::Leader(commands) => {
                for command in commands {
                    self.apply_leader_command(command, &mut out);
                    self.dispatch_pending_queues(&mut out);
                }
            }
        }
        self.extra_pulled = 0;
        self.emit_history_records(&mut out);
        out.timings = std::mem::take(&mut self.report.timings);
        out.totals = std::mem::take(&mut self.report.totals);
        out.excused_deliveries = std::mem::take(&mut self.report.excused_deliveries);
        self.emit_changes(&mut out);
        out
    }

    /// Announces a change of the row `key`. Call it before making the change.
    ///
    /// The first call in an entry subtracts the row's old fingerprint from the digest, and [`Self::emit_changes`] adds
    /// the new one. The dead-letter index follows attribute rows in the same way.
    fn mark_dirty(&mut self, key: Key) {
        if self.dirty.insert(key) {
            self.digest = self.digest.wrapping_sub(self.fingerprint(key));
            if let Key::Attributes(job) = key {
                self.index_dead_letter(job, false);
            }
        }
    }

    /// Reports each dirty row once, and adds its new fingerprint to the digest.
    fn emit_changes(&mut self, out: &mut Outcome) {
        for key in std::mem::take(&mut self.dirty) {
            self.digest = self.digest.wrapping_add(self.fingerprint(key));
            if let Key::Attributes(job) = key {
                self.index_dead_letter(job, true);
            }
            out.changes.push(Change::Row(key));
        }
    }

    fn at_level_3(&self) -> bool {
        self.meta.feature_level >= LEVEL_3
    }

    fn at_level_4(&self) -> bool {
        self.meta.feature_level >= LEVEL_4
    }

    /// Returns the next number of the counter that orders reservations, blocked reserves and buried jobs.
    fn allocate_sequence(&mut self) -> u64 {
        let sequence = self.meta.next_sequence;
        self.meta.next_sequence = sequence.saturating_add(1);
        sequence
    }
}

/// Returns how many timers may fire before an entry's commands (design 3.3). `has_backlog` means that the previous
/// entry left due timers unfired.
fn timer_budget(content: &EntryContent, has_backlog: bool) -> usize {
    match content {
        _ if !has_backlog => limits::TIMERS_PER_ENTRY_MAX,
        EntryContent::Batches(batches) => {
            let commands = batches
                .iter()
                .flat_map(|batch| &batch.items)
                .fold(0_usize, |sum, item| {
                    sum.saturating_add(item.command.weight())
                });
            limits::BACKLOG_TIMERS_PER_CLIENT_ENTRY
                .max(commands.saturating_mul(limits::BACKLOG_TIMERS_PER_COMMAND))
        }
        EntryContent::Leader(_) => limits::BACKLOG_TIMERS_PER_TICK,
    }
}

impl Default for Machine {
    fn default() -> Self {
        Self::new()
    }
}
