//! The machine itself: its state and its one entry point. What each command does stands in a file
//! of its own below.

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

/// The replicated state and everything that may happen to it.
///
/// Same entries in, same outcomes and same state out, on every node and for ever. Costs: every
/// command is O(log n) in jobs, tubes and sessions, times the names it lists or the jobs it moves;
/// a ready job takes about 140 bytes.
///
/// Source: design 3 to 7.
#[derive(Clone, Debug, PartialEq)]
pub struct Machine {
    meta: MetaRow,
    jobs: Jobs,
    /// Who holds what; a job is in here exactly while it is reserved.
    reservations: BTreeMap<JobId, Reservation>,
    /// The workers of holds that began with a pull.
    pull_workers: BTreeMap<JobId, Arc<WorkerInfo>>,
    /// How many reservations of a job no client was told of. Few jobs have any.
    undelivered: BTreeMap<JobId, u32>,
    /// The lengths of trailers. They are not among the attributes, because a move to a plain tube drops those.
    trailers: BTreeMap<JobId, u32>,
    tubes: Tubes,
    tube_ids: NameMap<TubeId>,
    /// The highest run ever opened of each node, so that runs never repeat.
    highest_epochs: BTreeMap<NodeId, Epoch>,
    /// The open origins; of each node at most one, its highest run.
    incarnations: BTreeMap<IncarnationId, IncarnationState>,
    timers: Timers,
    counts: Counts,
    /// What is special about messages of queues. Few have any; a plain job never.
    attributes: BTreeMap<JobId, Box<Attributes>>,
    /// The messages of each key that has some.
    message_groups: BTreeMap<MessageGroupId, MessageGroup>,
    dead_letters: DeadLetterIndex,
    dedup_records: DedupTable,
    documents: DocumentTable,
    /// The queue of each history segment, oldest first.
    history_segments: BTreeMap<u64, TubeId>,
    report: EntryReport,
    /// The queues that may have a consumer. Most have none.
    queues_with_consumers: BTreeSet<TubeId>,
    /// Which group owns which tube; nothing as long as there is only one.
    routing: Option<Box<RoutingTable>>,
    /// Lanes that may have to show another message. Empty between applies.
    changed_message_groups: BTreeSet<MessageGroupId>,
    /// The same for the turn that messages without a key share.
    changed_shared_turns: BTreeSet<TubeId>,
    /// Queues in which a place, a turn or a token has become free. Empty between applies.
    queues_to_dispatch: BTreeSet<TubeId>,
    /// Messages that expired during a delivery which has just ended. Empty between applies.
    returned_expired: Vec<JobId>,
    /// Messages that pulls got in this apply beyond the first of each.
    extra_pulled: usize,
    /// Sum of the fingerprints of all rows but those in `touched`.
    digest: u64,
    /// Rows that this apply has changed or is about to. Empty between applies.
    dirty: BTreeSet<Key>,
}

/// A live reservation.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Reservation {
    holder: SessionId,
    deadline: Timestamp,
    /// Orders the holds of one session.
    sequence: u64,
    /// When it began.
    reserved_at: Timestamp,
    /// The time that was granted at first; 0 if it is not recorded.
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

/// What would otherwise have to be counted over all tubes or jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Counts {
    ready: u64,
    /// Ready jobs below [`Priority::URGENT_BELOW`](trellis_types::Priority::URGENT_BELOW).
    urgent: u64,
    buried: u64,
    waiting: u64,
    job_bytes: u64,
    queues: u64,
    /// What attributes, memos and documents weigh, in ready jobs.
    extra_job_equivalents: u64,
    /// The memory of managed state. It replaces `extras` from feature level 3.
    managed_bytes: u64,
    /// The size of all history segments.
    history_bytes: u64,
}

impl Machine {
    /// The machine of a cluster in which nothing has happened yet: no job, the tube `default`, no
    /// origin, time 0, the settings at their defaults.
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

    /// Nothing at all, not even `default`.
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

    /// Applies one committed entry. Same state and entry in, same outcome out, on every node.
    ///
    /// Time moves first (never back), then what is due happens, then the commands run in order.
    /// There is no `Result`: a refusal is a reply like any other, and nothing here can fail.
    ///
    /// Source: design 3 and 4.
    pub fn apply(&mut self, entry: &Entry) -> Outcome {
        let mut out = Outcome::default();
        // Time is in this row, so it changes with every entry.
        self.mark_dirty(Key::Meta);
        // A new leader's clock may lag behind the old one's; time in the log never runs back.
        let has_backlog = self.next_due().is_some_and(|at| at <= self.meta.now);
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

    /// Announces a change of the row `key`: to be called before it happens. The row leaves the
    /// digest here and comes back, as it is then, when the books are closed.
    fn mark_dirty(&mut self, key: Key) {
        if self.dirty.insert(key) {
            self.digest = self.digest.wrapping_sub(self.fingerprint(key));
            if let Key::Attributes(job) = key {
                self.index_dead_letter(job, false);
            }
        }
    }

    /// Names every changed row once and brings the digest up to date.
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

    /// The next number for a burial, a hold or a wait.
    fn allocate_sequence(&mut self) -> u64 {
        let sequence = self.meta.next_sequence;
        self.meta.next_sequence = sequence.saturating_add(1);
        sequence
    }
}

/// How many due events may come before the commands of an entry. `is_behind` if the entry before
/// has left some over.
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
