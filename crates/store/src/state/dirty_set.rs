//! Collects the changes of applied entries, and turns them into write windows (ADR 0001).
//!
//! For each entry, [`DirtySet`] records only which keys changed, along with new bodies and history
//! records. When the window is closed, between two entries, it reads the current rows for those
//! keys from the state machine. A row that changed many times is therefore written once, and a key
//! without a row becomes a deletion. A job, tube or blocked reserve that was created and removed
//! within the window is not written at all.
//!
//! Closing a window blocks `apply`. To keep that short when many jobs change, some job rows are
//! encoded ahead, and encoded again if they change later.
//!
//! A deleted job's body may still be needed: it may be pinned, or a reply to the entry that deleted
//! the job may be about to pin it. If that body is large or on disk, it becomes an *orphan*. The
//! window stores a marker for it, and a later window or the next start deletes both.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use trellis_consensus::{Membership, Position};
use trellis_queue::{
    Change, Key, Machine, Row,
    managed::{FailedJobMove, ResolvedJobRemoval},
};
use trellis_types::{JobId, SessionId};

use super::pin_counts::MEMORY_PIN_BYTES_MAX;
use super::schema::encode_row_into;
use super::window::{PendingRecord, WriteWindow};

/// The changes since the last window was closed, which form the *open* window.
#[derive(Default)]
pub(super) struct DirtySet {
    pub(super) applied: Option<Position>,
    pub(super) membership: Membership,
    /// The applied position of the last window that was closed.
    last_closed: Option<Position>,
    /// The disk has no state yet, so the first window must include every row.
    needs_all_rows: bool,
    jobs: JobMap<DirtyJob>,
    /// The changed keys other than jobs.
    rows: BTreeSet<Key>,
    /// The changed jobs that have no current encoding, in the order in which they changed.
    unencoded_jobs: VecDeque<JobId>,
    /// The buffer of the rows that were encoded ahead. It may contain outdated versions.
    encoded_rows: Vec<u8>,
    /// When the open window received its first change.
    dirty_since: Option<Instant>,
    /// What the new bodies and history records count toward the open window's limit.
    bytes: usize,
    /// The bodies of jobs that were created in the last window and deleted by the entry that closed
    /// it. They are not written, but are kept until the next entry so that replies can still pin
    /// them.
    just_deleted_bodies: JobMap<Bytes>,
    /// The deleted jobs whose bodies are still stored, each with an orphan marker.
    orphans: BTreeSet<JobId>,
    persisted: PersistedIds,
    records: Vec<PendingRecord>,
    moves: Vec<FailedJobMove>,
    removals: Vec<ResolvedJobRemoval>,
    /// See [`WriteWindow::may_defer_copies`].
    pub(super) may_defer_copies: bool,
}

/// Describes which rows may exist in RocksDB once the closed windows are written. Any other row was
/// created within the open window, so removing it needs no deletion.
#[derive(Default)]
pub(super) struct PersistedIds {
    /// Only tubes with a lower ID may be stored.
    pub(super) next_tube: u64,
    /// Only jobs with a lower ID may have stored attributes.
    pub(super) next_job: u64,
    /// Only message groups and history segments with a lower number may be stored.
    pub(super) next_sequence: u64,
    /// The sessions that have a stored blocked reserve.
    pub(super) blocked_reserves: BTreeSet<SessionId>,
}

/// A job that has changed in the open window.
#[derive(Default)]
struct DirtyJob {
    /// The body, if the job was created in this window.
    body: Option<Bytes>,
    /// `None` if the row has not been encoded since its last change. Otherwise its range in
    /// [`DirtySet::encoded_rows`], or `Some(None)` if the job is deleted.
    row: Option<Option<Range<usize>>>,
    /// Whether the job is in [`DirtySet::unencoded_jobs`].
    is_queued: bool,
}

/// The number of jobs that may be left to encode when the window is closed, which blocks `apply`
/// for about a millisecond. Jobs beyond this number are encoded ahead, a few after each entry.
const UNENCODED_JOBS_TARGET: usize = 1_000;
/// After an entry, at most its number of changes plus this many jobs are encoded ahead, so that the
/// backlog shrinks.
const EXTRA_ENCODES_PER_ENTRY: usize = 16;

/// The size that a changed row counts toward the window's limit, without its body. It exceeds the
/// real size in order to limit the number of rows, because encoding each one blocks `apply` for
/// about 1 µs.
const ROW_COST_BYTES: usize = 512;
/// Rows other than jobs count this many times as much, because none is encoded ahead.
const OTHER_ROW_WEIGHT: usize = 4;

/// What a history record adds if the writer must read its body from the disk. `apply` may have to
/// wait for a whole window, so one must not take many reads.
const BODY_READ_COST_BYTES: usize = 8 * 1024;

/// The typical size of an encoded row, for reserving buffer space.
const ENCODED_ROW_BYTES: usize = 48;

impl DirtySet {
    /// Returns an empty set for a stored state that is at `applied`.
    pub(super) fn new(
        applied: Option<Position>,
        membership: Membership,
        persisted: PersistedIds,
    ) -> Self {
        Self {
            applied,
            membership,
            persisted,
            last_closed: applied,
            needs_all_rows: applied.is_none(),
            ..Self::default()
        }
    }

    /// Records the changes of the entry at `applied`, and moves the bodies and history records out
    /// of `changes`. `cached_body` looks up the bodies of windows that are already written.
    pub(super) fn record(
        &mut self,
        applied: Position,
        membership: Option<&Membership>,
        changes: &mut Vec<Change>,
        cached_body: impl Fn(JobId) -> Option<Bytes>,
        now: Instant,
    ) {
        self.just_deleted_bodies.clear();
        self.applied = Some(applied);
        if let Some(membership) = membership {
            self.membership = membership.clone();
            self.dirty_since.get_or_insert(now);
        }
        for change in changes.iter_mut() {
            match change {
                Change::Body { job, body } => {
                    self.bytes += body.len();
                    self.jobs.entry(*job).or_default().body = Some(std::mem::take(body));
                }
                Change::Row(Key::Job(job)) => {
                    let dirty = self.jobs.entry(*job).or_default();
                    dirty.row = None;
                    if !std::mem::replace(&mut dirty.is_queued, true) {
                        self.unencoded_jobs.push_back(*job);
                    }
                }
                Change::Row(key) => {
                    self.rows.insert(*key);
                }
                Change::HistoryRecord(_) => {}
                Change::FailedJobMove(moved) => self.moves.push(*moved),
                Change::ResolvedJobRemoval(removal) => self.removals.push(*removal),
            }
        }
        for change in changes.extract_if(.., |change| matches!(change, Change::HistoryRecord(_))) {
            if let Change::HistoryRecord(segment_record) = change {
                let job = segment_record.record.job;
                let mut record = PendingRecord {
                    segment_record,
                    body: None,
                };
                if record.body_bytes() > 0 {
                    record.body = self.body(job).or_else(|| cached_body(job));
                }
                if record.needs_read() && !self.may_defer_copies {
                    self.bytes += BODY_READ_COST_BYTES + record.body_bytes();
                }
                self.bytes += record.bytes();
                self.records.push(record);
            }
        }
        if !(self.jobs.is_empty() && self.rows.is_empty()) {
            self.dirty_since.get_or_insert(now);
        }
    }

    /// Encodes the rows of some changed jobs before the window is closed, so that a mass put, kick
    /// or expiry does not block `apply` for all its jobs at once. The jobs that changed first are
    /// encoded first, because they are the least likely to change again.
    ///
    /// `changes` is the number of changes in the latest entry, and `machine` must be at
    /// [`Self::applied`].
    pub(super) fn encode_ahead(&mut self, machine: &Machine, changes: usize) {
        for _ in 0..changes + EXTRA_ENCODES_PER_ENTRY {
            if self.unencoded_jobs.len() <= UNENCODED_JOBS_TARGET {
                return;
            }
            let Some(job) = self.unencoded_jobs.pop_front() else {
                return;
            };
            if let Some(dirty) = self.jobs.get_mut(&job) {
                dirty.is_queued = false;
                dirty.row = Some(encode_row_into(
                    machine,
                    Key::Job(job),
                    &mut self.encoded_rows,
                ));
            }
        }
    }

    /// Returns the size that the open window counts toward its limit.
    pub(super) fn bytes(&self) -> usize {
        let rows = self.jobs.len() + self.rows.len() * OTHER_ROW_WEIGHT;
        self.bytes + self.encoded_rows.len() + rows * ROW_COST_BYTES
    }

    pub(super) fn has_records(&self) -> bool {
        !self.records.is_empty() || !self.moves.is_empty() || !self.removals.is_empty()
    }

    /// Returns when the open window received its first change, or `None` if it has none.
    pub(super) fn dirty_since(&self) -> Option<Instant> {
        self.dirty_since
    }

    /// Whether any entry was applied after the last window was closed, even one that changed no
    /// row.
    pub(super) fn has_unclosed_entries(&self) -> bool {
        self.applied != self.last_closed
    }

    /// Returns the body of `job` if the job was created in the open window, or is in
    /// [`Self::just_deleted_bodies`].
    pub(super) fn body(&self, job: JobId) -> Option<Bytes> {
        let dirty = self.jobs.get(&job).and_then(|dirty| dirty.body.clone());
        dirty.or_else(|| self.just_deleted_bodies.get(&job).cloned())
    }

    /// Closes the open window. Returns it with the number of jobs that were created and deleted
    /// within it, or `None` if no entry was ever applied.
    ///
    /// `machine` must be at [`Self::applied`]. `latest_changes` are those of the last entry if its
    /// replies have yet to pin their bodies, and empty otherwise.
    pub(super) fn close_window(
        &mut self,
        machine: &Machine,
        latest_changes: &[Change],
        is_pinned: impl Fn(JobId) -> bool,
    ) -> Option<(WriteWindow, u64)> {
        let applied = self.applied?;
        let just_changed: HashSet<JobId> = latest_changes
            .iter()
            .filter_map(|change| match change {
                Change::Row(Key::Job(job)) => Some(*job),
                _ => None,
            })
            .collect();
        if std::mem::take(&mut self.needs_all_rows) {
            for row in machine.rows() {
                match row.key() {
                    Key::Job(job) => {
                        self.jobs.entry(job).or_default();
                    }
                    key => {
                        self.rows.insert(key);
                    }
                }
            }
        }
        self.unencoded_jobs.clear();
        let mut encoded_rows = std::mem::take(&mut self.encoded_rows);
        // This is only an estimate, and the buffer grows if necessary.
        encoded_rows.reserve(
            (self.rows.len() + self.jobs.len().min(2 * UNENCODED_JOBS_TARGET)) * ENCODED_ROW_BYTES,
        );
        // Cluster time and the counters change with almost every entry, so every window simply
        // includes the meta row.
        self.rows.insert(Key::Meta);

        let mut window = WriteWindow {
            applied,
            membership: self.membership.clone(),
            digest: machine.digest(),
            rows: Vec::with_capacity(self.rows.len() + self.jobs.len()),
            encoded_rows,
            bodies: Vec::with_capacity(self.jobs.len()),
            deleted_bodies: Vec::new(),
            new_orphans: Vec::new(),
            deleted_orphans: Vec::new(),
            records: std::mem::take(&mut self.records),
            moves: std::mem::take(&mut self.moves),
            removals: std::mem::take(&mut self.removals),
            may_defer_copies: self.may_defer_copies,
            bytes: 0,
        };
        self.orphans.retain(|job| {
            let pinned = is_pinned(*job);
            if !pinned {
                window.deleted_bodies.push(*job);
                window.deleted_orphans.push(*job);
            }
            pinned
        });
        window
            .moves
            .retain(|moved| machine.row(Key::HistorySegment(moved.target)).is_some());
        // A move reads its source from RocksDB. The source is therefore written and then deleted,
        // even if it began in this window.
        let sources: BTreeSet<_> = window
            .moves
            .iter()
            .map(|moved| Key::HistorySegment(moved.source))
            .collect();
        let mut deleted_segments = BTreeSet::new();
        for key in std::mem::take(&mut self.rows) {
            let row = encode_row_into(machine, key, &mut window.encoded_rows);
            if sources.contains(&key) {
                window.rows.push((key, row));
                continue;
            }
            if let (Key::HistorySegment(number), None) = (key, &row) {
                deleted_segments.insert(number);
            }
            if self.persisted.needs_write(key, row.is_some()) {
                window.rows.push((key, row));
            }
        }
        window
            .records
            .retain(|record| !deleted_segments.contains(&record.segment_record.segment));
        if let Some(Row::Meta(meta)) = machine.row(Key::Meta) {
            self.persisted.next_tube = meta.next_tube;
            self.persisted.next_job = meta.next_job;
            self.persisted.next_sequence = meta.next_sequence;
        }
        let mut short_lived = 0;
        // The next window is likely to have as many jobs.
        let next_jobs = JobMap::with_capacity_and_hasher(self.jobs.len(), Default::default());
        for (job, dirty) in std::mem::replace(&mut self.jobs, next_jobs) {
            let key = Key::Job(job);
            let row = match dirty.row {
                Some(row) => row,
                None => encode_row_into(machine, key, &mut window.encoded_rows),
            };
            match (row, dirty.body) {
                (Some(row), body) => {
                    window.rows.push((key, Some(row)));
                    if let Some(body) = body.filter(|body| !body.is_empty()) {
                        window.bodies.push((job, body));
                    }
                }
                // The job is gone, but the pin of a large body does not hold the bytes.
                (None, Some(body))
                    if body.len() > MEMORY_PIN_BYTES_MAX
                        && (just_changed.contains(&job) || is_pinned(job)) =>
                {
                    window.bodies.push((job, body));
                    window.new_orphans.push(job);
                    self.orphans.insert(job);
                }
                // The job was created and deleted within this window, so RocksDB never sees it.
                (None, Some(body)) => {
                    short_lived += 1;
                    if just_changed.contains(&job) {
                        self.just_deleted_bodies.insert(job, body);
                    }
                }
                // The job was created in an earlier window and is now deleted.
                (None, None) => {
                    window.rows.push((key, None));
                    if just_changed.contains(&job) || is_pinned(job) {
                        window.new_orphans.push(job);
                        self.orphans.insert(job);
                    } else {
                        window.deleted_bodies.push(job);
                    }
                }
            }
        }
        window.bodies.sort_unstable_by_key(|(job, _)| *job);
        let bodies: usize = window.bodies.iter().map(|(_, body)| body.len()).sum();
        let records: usize = window.records.iter().map(PendingRecord::bytes).sum();
        window.bytes = window.encoded_rows.len() + bodies + records + window.operation_count() * 32;
        self.last_closed = Some(applied);
        self.dirty_since = None;
        self.bytes = 0;
        Some((window, short_lived))
    }
}

impl PersistedIds {
    /// Whether the window must put or delete the row for `key`, given whether that row `exists`
    /// now. Also updates the set of stored blocked reserves.
    fn needs_write(&mut self, key: Key, exists: bool) -> bool {
        match key {
            Key::Tube(tube) => exists || tube.0 < self.next_tube,
            Key::BlockedReserve(session) if exists => {
                self.blocked_reserves.insert(session);
                true
            }
            Key::BlockedReserve(session) => self.blocked_reserves.remove(&session),
            Key::Attributes(job) => exists || job.0 < self.next_job,
            Key::MessageGroup(message_group) => exists || message_group.0 < self.next_sequence,
            Key::HistorySegment(number) => exists || number < self.next_sequence,
            Key::Meta
            | Key::Worker(_)
            | Key::Resumable(_)
            | Key::Incarnation(_)
            | Key::Job(_)
            | Key::Queue(_)
            | Key::Counters(_)
            | Key::TimeSeries(..)
            | Key::DedupRecord(_)
            | Key::Document(_)
            | Key::Routing => true,
        }
    }
}

/// A map with a cheap hash function. Job IDs are consecutive numbers that clients cannot choose, so
/// it needs no protection against crafted keys.
type JobMap<V> = HashMap<JobId, V, BuildHasherDefault<JobIdHasher>>;

#[derive(Default)]
pub(super) struct JobIdHasher(u64);

impl Hasher for JobIdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        // This is Fibonacci hashing. The high half is folded into the low bits, which select the
        // bucket.
        let hash = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = hash ^ (hash >> 32);
    }
}
