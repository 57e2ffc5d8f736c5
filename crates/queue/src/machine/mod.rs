//! The replicated state machine.
//!
//! [`Machine`] combines the data structures in `state`. The other modules add its methods: `apply`
//! executes log entries, `query` and `lookup` read the state, `rows` and `load` convert it to and
//! from its stored form, `digest` hashes it, and `check` verifies it.
//!
//! The state has two forms. In memory, it consists of jobs, tubes and sessions, with indexes and
//! timers derived from them. For storage and snapshots, it is a set of [`Row`](crate::Row)s, from
//! which [`Machine::load`] rebuilds an equal machine.
//!
//! Code that changes a row calls `mark_dirty` first. At the end of each entry, `emit_changes`
//! reports the dirty rows to the caller and updates the digest.
//!
//! Invariants between entries:
//! - The indexes, timers and counts match the rows. [`Machine::check`] verifies this.
//! - The digest is the wrapping sum of the fingerprints of all rows.
//! - No session is blocked on a tube that has a deliverable job, unless its node is suspended.

pub(crate) mod apply;
mod check;
mod digest;
mod hash;
mod load;
mod lookup;
mod precedence;
mod query;
mod rows;
mod state;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use trellis_types::{Epoch, IncarnationId, JobId, NodeId, TubeName, limits};

use self::state::{
    Counts, DeadLetterIndex, DedupTable, DocumentTable, EntryReport, IncarnationState, Jobs,
    MessageGroup, NameMap, Reservation, ResumableTable, SortedNames, Timers, Tubes,
};
use crate::{
    Change, Key, MetaRow, Outcome, RoutingTable, TubeId, WorkerInfo,
    managed::{Attributes, MessageGroupId},
};

pub use apply::RestoredHistory;
pub use load::error::LoadError;
pub use query::TubeCursor;
pub use state::{WaitingCursor, import_size::ImportSize};

/// The replicated state machine: all jobs, tubes, sessions and managed queues, but no job bodies
/// (design 3 to 7).
///
/// The same entries produce the same outcomes and state on every node. A beanstalkd command costs
/// O(log n) in the number of jobs, tubes and sessions, for each tube that it lists or job that it
/// moves. A ready job takes about 140 bytes.
#[derive(Clone, Debug, PartialEq)]
pub struct Machine {
    meta: MetaRow,
    jobs: Jobs,
    /// The current reservation of each reserved job.
    reservations: BTreeMap<JobId, Reservation>,
    /// The workers of pulled messages, and of messages with an orphaned reservation. For other
    /// reservations, the session has the worker.
    reservation_workers: BTreeMap<JobId, Arc<WorkerInfo>>,
    /// For each job, the number of its reservations that no client received. Few jobs have an
    /// entry.
    undelivered: BTreeMap<JobId, u32>,
    /// The lengths of the trailers (design 16.8). They are not part of `attributes`, because a move
    /// to a plain tube drops those.
    trailers: BTreeMap<JobId, u32>,
    tubes: Tubes,
    tube_ids: NameMap<TubeId>,
    /// The names of all tubes, for lists. `tube_ids` is sorted by hash.
    tube_names: SortedNames,
    /// The highest epoch that each node has ever opened, so that no epoch is opened twice.
    highest_epochs: BTreeMap<NodeId, Epoch>,
    /// The open incarnations. A node has at most one, with its highest epoch.
    incarnations: BTreeMap<IncarnationId, IncarnationState>,
    resumable: ResumableTable,
    timers: Timers,
    counts: Counts,
    /// The optional attributes of messages in managed queues. A job of a plain tube has none.
    attributes: BTreeMap<JobId, Box<Attributes>>,
    /// The message groups: one for each key of a queue that currently has messages.
    message_groups: BTreeMap<MessageGroupId, MessageGroup>,
    dead_letters: DeadLetterIndex,
    dedup_records: DedupTable,
    documents: DocumentTable,
    /// The queue of each history segment that is not retained, by number and thus oldest first.
    history_segments: BTreeMap<u64, TubeId>,
    /// The same for the retained segments.
    retained_segments: BTreeMap<u64, TubeId>,
    report: EntryReport,
    /// The tubes that are managed queues.
    queue_ids: BTreeSet<TubeId>,
    /// Their names, so that a list of queues need not pass over the plain tubes.
    queue_names: SortedNames,
    /// The queues whose settings have not reached all their messages yet.
    reindexing: BTreeSet<TubeId>,
    /// The queues that may have a consumer, such as a webhook. Most queues have none, so this
    /// avoids scanning all tubes.
    queues_with_consumers: BTreeSet<TubeId>,
    /// `None` in an unsharded cluster.
    routing: Option<Box<RoutingTable>>,
    /// The message groups whose head, the next message to deliver, may have changed. Empty between
    /// entries.
    changed_message_groups: BTreeSet<MessageGroupId>,
    /// The fair queues in which the head of the messages without a key may have changed. Those
    /// messages share one turn. Empty between entries.
    changed_shared_turns: BTreeSet<TubeId>,
    /// The queues whose waiters may have become servable, for example because a concurrency slot, a
    /// key or a rate token was freed. They are dispatched after the current command or timer, so
    /// this is empty between entries.
    queues_to_dispatch: BTreeSet<TubeId>,
    /// Messages whose retention period ended during a delivery that has just finished. They are
    /// discarded after the current command or timer.
    returned_expired: Vec<JobId>,
    /// The number of messages that pulls have received in the current entry, not counting the first
    /// of each pull.
    extra_pulled: usize,
    /// The wrapping sum of the fingerprints of all rows except those in `dirty`.
    digest: u64,
    /// The rows that the current entry has changed or is about to change. Empty between entries.
    dirty: BTreeSet<Key>,
}

impl Machine {
    /// Returns the state of a new cluster: only the tube `default`, no incarnations, time 0 and
    /// default settings.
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
            reservation_workers: BTreeMap::new(),
            undelivered: BTreeMap::new(),
            trailers: BTreeMap::new(),
            tubes: Tubes::default(),
            tube_ids: NameMap::default(),
            tube_names: SortedNames::default(),
            highest_epochs: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            resumable: ResumableTable::default(),
            timers: Timers::default(),
            counts: Counts::default(),
            attributes: BTreeMap::new(),
            message_groups: BTreeMap::new(),
            dead_letters: DeadLetterIndex::default(),
            dedup_records: DedupTable::default(),
            documents: DocumentTable::default(),
            history_segments: BTreeMap::new(),
            retained_segments: BTreeMap::new(),
            report: EntryReport::default(),
            queue_ids: BTreeSet::new(),
            queue_names: SortedNames::default(),
            reindexing: BTreeSet::new(),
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

    /// Returns the tubes and jobs for the caller to free, so that a snapshot's state need not be
    /// loaded beside them. What remains still answers queries about the cluster, its settings and
    /// its documents, but must not apply entries or be stored.
    #[must_use]
    pub fn take_jobs(&mut self) -> Self {
        let rest = Self {
            highest_epochs: std::mem::take(&mut self.highest_epochs),
            incarnations: std::mem::take(&mut self.incarnations),
            documents: std::mem::take(&mut self.documents),
            routing: self.routing.take(),
            digest: self.digest,
            ..Self::empty(self.meta.clone())
        };
        std::mem::replace(self, rest)
    }

    /// Announces a change of the row `key`. Call it before making the change.
    ///
    /// The first call in an entry subtracts the row's old fingerprint from the digest, and
    /// [`Self::emit_changes`] adds the new one. The dead-letter index follows attribute rows in the
    /// same way.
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

    /// Returns the next number of the counter that orders reservations, blocked reserves and buried
    /// jobs.
    fn allocate_sequence(&mut self) -> u64 {
        let sequence = self.meta.next_sequence;
        self.meta.next_sequence = sequence.saturating_add(1);
        sequence
    }
}

impl Default for Machine {
    fn default() -> Self {
        Self::new()
    }
}
