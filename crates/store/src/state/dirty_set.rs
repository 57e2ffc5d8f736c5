use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use trellis_consensus::{Membership, Position};
use trellis_queue::{Change, Key, Machine, Row};
use trellis_types::{JobId, SessionId};

use super::history::PendingRecord;
use super::schema::encode_row_into;
use super::window::WriteWindow;

/// What apply has changed since the last window was closed: names, not values. The values are
/// taken from the machine when the window is closed, between two entries, so that they are those
/// of exactly one applied index.
///
/// What is new and gone within one window (a job, a tube, a parked reserve) never touches the disk.
///
/// Bodies outlive their job by one entry at least: whoever is answered from an entry may still
/// ask for the body of a job that this very entry deleted.
#[derive(Default)]
pub(super) struct DirtySet {
    pub(super) applied: Option<Position>,
    pub(super) membership: Membership,
    /// Up to where windows are closed.
    last_closed: Option<Position>,
    /// No window was ever closed and the disk is empty: the first one takes every row.
    needs_all_rows: bool,
    jobs: JobMap<DirtyJob>,
    rows: BTreeSet<Key>,
    /// Changed jobs whose rows are not encoded, in the order of their changes.
    unencoded_jobs: VecDeque<JobId>,
    /// Rows that were encoded ahead, some of them out of date.
    encoded_rows: Vec<u8>,
    dirty_since: Option<Instant>,
    bytes: usize,
    /// Bodies of new jobs that were gone when a window closed with the entry that ended them.
    just_deleted_bodies: JobMap<Bytes>,
    /// Jobs that are gone, with a note on disk that their body is still there.
    orphans: BTreeSet<JobId>,
    persisted: PersistedIds,
    records: Vec<PendingRecord>,
}

/// What the disk has, or will have once the closed windows are written: the rest need not be
/// deleted there.
#[derive(Default)]
pub(super) struct PersistedIds {
    /// Tubes below this one may be there.
    pub(super) next_tube: u64,
    /// And what is special about jobs below this one.
    pub(super) next_job: u64,
    /// And lanes and segments below this number.
    pub(super) next_sequence: u64,
    /// Parked reserves that are there.
    pub(super) blocked_reserves: BTreeSet<SessionId>,
}

/// A job that a window has to look at.
#[derive(Default)]
struct DirtyJob {
    /// The body, if the job is new in this window.
    body: Option<Bytes>,
    /// Its row as it is now, if it was encoded since its last change: where it lies in
    /// [`Front::text`], or that it is gone.
    row: Option<Option<Range<usize>>>,
    /// Whether it stands in [`Front::ahead`].
    is_queued: bool,
}

/// Jobs that may wait to be encoded when the window is closed: about a millisecond of work, for
/// which apply stands still. What is more is encoded ahead, a little with each entry.
const UNENCODED_JOBS_TARGET: usize = 1_000;
/// Jobs that an entry encodes ahead beside as many as it has changed.
const EXTRA_ENCODES_PER_ENTRY: usize = 16;

/// What a row weighs beside its body when a window is measured. More than it is: closing a window
/// reads all its rows from the machine at once, and apply stands still meanwhile (about 1 µs each).
const ROW_COST_BYTES: usize = 512;

/// Bytes of a row, for the first guess of how many all will be.
const ENCODED_ROW_BYTES: usize = 48;

impl DirtySet {
    /// Nothing is dirty; the disk is at `applied`.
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

    /// After an entry: `changes` have happened. Takes the records out of them. `cached` finds bodies of written windows.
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
                self.bytes += record.bytes();
                self.records.push(record);
            }
        }
        if !(self.jobs.is_empty() && self.rows.is_empty()) {
            self.dirty_since.get_or_insert(now);
        }
    }

    /// Encodes rows ahead of the closing, so that many jobs that change together (fall due, are
    /// kicked, are put) do not make apply stand still for all of them at once. Those first that
    /// changed first: they are the likeliest to stay as they are. To be called after an entry with so
    /// many changes; `machine` is exactly at [`Self::applied`].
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

    /// About how many bytes the next window will be.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.encoded_rows.len() + (self.jobs.len() + self.rows.len()) * ROW_COST_BYTES
    }

    pub(super) fn has_records(&self) -> bool {
        !self.records.is_empty()
    }

    /// Since when there is something to write; `None` if there is nothing.
    pub(super) fn dirty_since(&self) -> Option<Instant> {
        self.dirty_since
    }

    /// Whether the state on disk (or on its way there) is older than what is applied.
    pub(super) fn has_unclosed_entries(&self) -> bool {
        self.applied != self.last_closed
    }

    /// The body of `job`, if it is new here or was gone a moment ago.
    pub(super) fn body(&self, job: JobId) -> Option<Bytes> {
        let dirty = self.jobs.get(&job).and_then(|dirty| dirty.body.clone());
        dirty.or_else(|| self.just_deleted_bodies.get(&job).cloned())
    }

    /// Closes the window: `machine` is exactly at [`Self::applied`], `latest` are the changes of
    /// the last entry. `is_owed` tells whose body is owed to a connection. `None` if nothing was
    /// ever applied. Second: how many jobs came and went unseen.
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
        // A row of a job is hardly ever longer.
        encoded_rows.reserve(
            (self.rows.len() + self.jobs.len().min(2 * UNENCODED_JOBS_TARGET)) * ENCODED_ROW_BYTES,
        );
        // Time and counters move with every entry; one row in every window keeps that simple.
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
        let mut deleted_segments = BTreeSet::new();
        for key in std::mem::take(&mut self.rows) {
            let row = encode_row_into(machine, key, &mut window.encoded_rows);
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
        // As many will come again.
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
                (None, Some(body)) => {
                    short_lived += 1;
                    if just_changed.contains(&job) {
                        self.just_deleted_bodies.insert(job, body);
                    }
                }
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
    /// Whether the disk has to be told that the row of `key` `is_there` or not.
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

/// Job ids are small consecutive numbers: spreading them is all that a hash has to do, and nobody
/// outside can choose them.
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
        // Fibonacci hashing, then the high half down where the table looks.
        let hash = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = hash ^ (hash >> 32);
    }
}
