//! The rows of the replicated state: the form in which it is stored, hashed into the digest, and
//! loaded.

use std::sync::Arc;

use trellis_types::{
    Epoch, GroupId, IncarnationId, JobId, NodeId, Priority, Seconds, SessionId, Timestamp,
    TubeName, limits,
};

use crate::{
    Key, ReplacedCluster, ResumableRow, RoutingTable, TubeId, WorkerInfo, WorkerRow,
    managed::{
        AttributesRow, CountersRow, DedupRow, DocumentRow, HistorySegmentRow, MessageGroupRow,
        PullOptions, QueueRow, TimeSeriesRow,
    },
};

/// One row of the replicated state. [`Key`] describes each kind.
///
/// The rows contain the whole state except job bodies and history records.
/// [`Machine::load`](crate::Machine::load) rebuilds an equal machine from them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    Meta(MetaRow),
    Tube(TubeRow),
    Job(JobRow),
    Incarnation(IncarnationRow),
    BlockedReserve(BlockedReserveRow),
    Queue(Box<QueueRow>),
    Counters(Box<CountersRow>),
    TimeSeries(Box<TimeSeriesRow>),
    Attributes(Box<AttributesRow>),
    MessageGroup(Box<MessageGroupRow>),
    DedupRecord(Box<DedupRow>),
    Document(Box<DocumentRow>),
    Routing(Box<RoutingTable>),
    HistorySegment(Box<HistorySegmentRow>),
    Worker(WorkerRow),
    Resumable(Box<ResumableRow>),
}

/// The single row with the cluster time, global counters and replicated settings.
/// [`Setting`](crate::Setting) describes the settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaRow {
    /// The cluster time of the last applied entry.
    pub now: Timestamp,
    /// The ID of the next job.
    pub next_job: u64,
    /// The ID of the next tube.
    pub next_tube: u64,
    /// The next sequence number. One counter orders reservations, blocked reserves and buried jobs.
    /// It also supplies the versions of queues and documents, and the IDs of message groups and
    /// history segments.
    pub next_sequence: u64,
    /// The number of jobs created since the cluster was bootstrapped.
    pub total_jobs: u64,
    /// The number of TTR expiries since the cluster was bootstrapped.
    pub job_timeouts: u64,
    pub puts_refused: bool,
    pub jobs_max: u64,
    pub job_bytes_max: u64,
    pub tubes_max: u64,
    pub watch_names_max: u32,
    pub feature_level: u32,
    /// The IDs of removed nodes, in ascending order. They can never open an incarnation again.
    pub retired: Vec<NodeId>,
    /// Reservations with a lower sequence number were in progress during a cluster fault.
    pub fault_sequence: u64,
    /// See [`LeaderCommand::ConfirmHealth`](crate::LeaderCommand::ConfirmHealth).
    pub health_confirmed: Timestamp,
    /// The value of `next_job` when the cluster reached feature level 3, or 0 below that level.
    pub first_level_3_job: u64,
    /// `None` until the leader sets it.
    pub history_bytes_max: Option<u64>,
    /// 0 until the leader sets it.
    pub history_cluster_id: u64,
    /// The periods that do not count toward retention, oldest first. Each restore from a backup
    /// adds one.
    pub retention_pauses: Vec<RetentionPause>,
    /// 0 if there is no such limit.
    pub default_messages_max: u64,
    /// The clusters that this one descends from, and those that were replaced as other groups,
    /// oldest first.
    pub replaced_clusters: Vec<ReplacedCluster>,
    /// When the latest outage ended, or 0 if none is recorded.
    pub outage_end: Timestamp,
}

/// The time from a backup to the first entry of the cluster that was restored from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionPause {
    /// When the backup was taken.
    pub from: Timestamp,
    /// The time of the restored cluster's first entry. It equals `from` until that entry is
    /// applied.
    pub until: Timestamp,
}

impl MetaRow {
    /// Raises the feature level. A lower value is ignored, because the log may already contain
    /// entries that need the current level.
    ///
    /// Only this row changes, so a restore can apply it directly to the rows of a backup.
    pub fn raise_level(&mut self, level: u32) {
        self.leave_earlier_levels(level);
        self.feature_level = self.feature_level.max(level);
    }

    /// Skips job IDs and sequence numbers that a lost cluster may have assigned, after a restore or
    /// recovery. Clients remember both: they see sequence numbers as the versions of queues and
    /// documents, and as the bounds of selections.
    pub fn skip_ids(&mut self, count: u64) {
        self.next_job = self.next_job.saturating_add(count);
        // Cap this gap, so that sequence numbers stay within the 53 bits of a JSON number after
        // repeated restores.
        self.next_sequence = self.next_sequence.saturating_add(count.min(1 << 40));
    }

    /// Returns the cluster's group number, which is stored in the high bits of the next job ID.
    pub fn group(&self) -> GroupId {
        let last = self.next_job.saturating_sub(1);
        GroupId(u16::try_from(last >> limits::JOB_SEQUENCE_BITS).unwrap_or(u16::MAX))
    }

    /// Adds to [`Self::replaced_clusters`], unless the cluster is already listed.
    pub fn record_replaced(&mut self, cluster: ReplacedCluster) {
        if !self.replaced_clusters.contains(&cluster) {
            self.replaced_clusters.push(cluster);
        }
    }

    /// Stops the retention periods of all messages from the time `from` until the next entry.
    pub fn pause_retention(&mut self, from: Timestamp) {
        let from = from.max(self.now);
        self.retention_pauses.pop_if(|last| last.until == last.from);
        self.retention_pauses
            .push(RetentionPause { from, until: from });
    }

    /// Ends the open retention pause if it began before `now`, and returns whether it did.
    pub(crate) fn resume_retention(&mut self, now: Timestamp) -> bool {
        let last = self.retention_pauses.last_mut();
        let open = last.filter(|last| last.until == last.from && last.from < now);
        open.map(|pause| pause.until = now).is_some()
    }

    /// Returns the end of a retention period that began at `since`, extended by the pauses that
    /// overlap it.
    pub(crate) fn retention_end(&self, since: Timestamp, retention: Seconds) -> Timestamp {
        let extend = |end: Timestamp, pause: &RetentionPause| {
            if pause.from < end {
                end.after_ms(pause.until.ms_since(pause.from.max(since)))
            } else {
                end
            }
        };
        self.retention_pauses
            .iter()
            .fold(since.after(retention), extend)
    }
}

/// The stored form of a tube.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TubeRow {
    pub id: TubeId,
    pub name: TubeName,
    /// The incarnations whose sessions use or watch the tube, in ascending order. This may include
    /// the all-zero incarnation, which keeps a paused tube until its pause ends.
    pub references: Vec<IncarnationId>,
    /// The length of the current pause, or 0 if the tube is not paused.
    pub pause: Seconds,
    /// When the current pause ends. If the tube is not paused, it is when the last pause ended, or
    /// 0 if that is not recorded, as below feature level 4.
    pub pause_until: Timestamp,
    /// The number of jobs put into the tube since it was created.
    pub total_jobs: u64,
    /// The number of jobs that `delete` has removed from the tube since it was created.
    pub deletes: u64,
    /// The number of `pause-tube` commands since the tube was created.
    pub pauses: u64,
}

/// The stored form of a job's metadata. The body is stored separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRow {
    pub id: JobId,
    /// Orders jobs of equal priority. It normally equals the job's ID (design 3.5).
    pub order: u64,
    /// It changes only if a bulk command or dead-lettering moves the job.
    pub tube: TubeId,
    pub priority: Priority,
    /// The delay that was last requested.
    pub delay: Seconds,
    /// The time to run. 0 means that a message uses its queue's processing timeout.
    pub ttr: Seconds,
    pub created: Timestamp,
    pub state: JobState,
    /// When a ready job became ready. 0 in other states, and if it has been ready since it was
    /// created.
    pub ready_since: Timestamp,
    /// The number of reservations so far. It is also the fencing token of the current one.
    pub reserves: u32,
    /// How many of those reservations no client received.
    pub undelivered: u32,
    /// The number of TTR expiries so far.
    pub timeouts: u32,
    pub releases: u32,
    pub buries: u32,
    pub kicks: u32,
    /// The length of the stored body, including the trailer.
    pub body_bytes: u32,
    /// The CRC-32C of the stored body.
    pub body_crc: u32,
    /// See [`Message::trailer_bytes`](crate::managed::Message::trailer_bytes).
    pub trailer_bytes: u32,
    /// The worker that has pulled the message, or whose reservation of it is orphaned. Recorded
    /// from feature level 3.
    pub worker: Option<Arc<WorkerInfo>>,
}

/// The four beanstalkd job states, with the data that each one needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    Ready,
    /// The job becomes ready at `until`.
    Delayed {
        until: Timestamp,
    },
    Reserved {
        /// The session that holds the job. It is [`SessionId::ORPHAN`] for an orphaned reservation,
        /// and the default ID or [`SessionId::PROVISIONAL`] for a message lease, which has no
        /// session.
        holder: SessionId,
        /// The TTR expires once cluster time is past this deadline.
        deadline: Timestamp,
        /// Orders reservations by when they were made.
        sequence: u64,
        /// 0 if the reservation was made below feature level 2, or if a `touch` took it over below
        /// level 9.
        reserved_at: Timestamp,
        /// The TTR that was granted when the reservation began. It is 0 in a plain tube.
        initial_ttr: Seconds,
        /// How many seconds the worker gets if the deadline passes during an outage. It is 0 after
        /// it has got them, until its next heartbeat.
        grace_s: u8,
        /// Another session has taken the reservation over, so a client has received it.
        is_taken_over: bool,
        /// The reservation is orphaned because its client's connection broke. If it expires, that
        /// counts as a failure of the message.
        is_lost: bool,
    },
    Buried {
        /// Orders the buried jobs of a tube by when they were buried.
        sequence: u64,
    },
}

/// The stored form of a node's latest incarnation. The row remains after the incarnation ends, so
/// that its epoch cannot be opened again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncarnationRow {
    pub node: NodeId,
    /// The highest epoch that the node has ever opened.
    pub highest_epoch: Epoch,
    /// Whether the incarnation with that epoch is still open.
    pub open: bool,
    /// The sequence number of its last applied batch, or 0 once it has ended.
    pub last_seq: u64,
    /// Whether it is suspended, so that its blocked reserves receive no jobs.
    pub suspended: bool,
    /// Whether the node applies entries late.
    pub lagging: bool,
    /// How late the node applies entries, rounded up to a multiple of 500 ms. 0 if the node is not
    /// lagging.
    pub lag_ms: u64,
}

/// The stored form of a blocked reserve or pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedReserveRow {
    pub session: SessionId,
    /// The position in the wait queues. Lower numbers are served first.
    pub sequence: u64,
    /// The watched tubes. They are stored by name, because they need not exist.
    pub tubes: Vec<TubeName>,
    /// `None` if the reserve has no timeout.
    pub timeout_at: Option<Timestamp>,
    /// The options of a pull, or `None` for a beanstalkd reserve.
    pub pull: Option<PullOptions>,
}

impl Row {
    pub fn key(&self) -> Key {
        match self {
            Self::Meta(_) => Key::Meta,
            Self::Tube(row) => Key::Tube(row.id),
            Self::Job(row) => Key::Job(row.id),
            Self::Incarnation(row) => Key::Incarnation(row.node),
            Self::BlockedReserve(row) => Key::BlockedReserve(row.session),
            Self::Queue(row) => Key::Queue(row.tube),
            Self::Counters(row) => Key::Counters(row.tube),
            Self::TimeSeries(row) => Key::TimeSeries(row.tube, row.resolution),
            Self::Attributes(row) => Key::Attributes(row.job),
            Self::MessageGroup(row) => Key::MessageGroup(row.id),
            Self::DedupRecord(row) => Key::DedupRecord(row.hash),
            Self::Document(row) => Key::Document(row.id),
            Self::Routing(_) => Key::Routing,
            Self::HistorySegment(row) => Key::HistorySegment(row.number),
            Self::Worker(row) => Key::Worker(row.session),
            Self::Resumable(row) => Key::Resumable(row.key),
        }
    }
}
