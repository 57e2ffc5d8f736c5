use std::sync::Arc;

use trellis_types::{
    Epoch, IncarnationId, JobId, NodeId, Priority, Seconds, SessionId, Timestamp, TubeName,
};

use crate::{
    Key, RoutingTable, WorkerInfo, WorkerRow,
    managed::{
        AttributesRow, CountersRow, DedupRow, DocumentRow, HistorySegmentRow, MessageGroupRow,
        PullOptions, QueueRow, TimeSeriesRow,
    },
};

/// Names a tube from its creation to its end; a tube created again has a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TubeId(pub u64);

/// One row of the machine's image. All rows together are the whole replicated state but the
/// bodies; [`Machine::load`](crate::Machine::load) builds the same machine from them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// Counters, time, settings.
    Meta(MetaRow),
    /// A tube.
    Tube(TubeRow),
    /// A job.
    Job(JobRow),
    /// A node's origins.
    Incarnation(IncarnationRow),
    /// A parked reserve.
    BlockedReserve(BlockedReserveRow),
    /// What makes a tube a queue.
    Queue(Box<QueueRow>),
    /// What a queue counts.
    Counters(Box<CountersRow>),
    /// The past of a queue.
    TimeSeries(Box<TimeSeriesRow>),
    /// What is special about a message.
    Attributes(Box<AttributesRow>),
    /// The messages of one key.
    MessageGroup(Box<MessageGroupRow>),
    /// A remembered request.
    DedupRecord(Box<DedupRow>),
    /// A small named value.
    Document(Box<DocumentRow>),
    /// Which group owns which tube.
    Routing(Box<RoutingTable>),
    /// A segment of message history.
    HistorySegment(Box<HistorySegmentRow>),
    /// The worker of a session.
    Worker(WorkerRow),
}

/// What is there once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaRow {
    /// Cluster time of the last entry.
    pub now: Timestamp,
    /// The id that the next put gets.
    pub next_job: u64,
    /// The id that the next new tube gets.
    pub next_tube: u64,
    /// Next number for burials, reservations and waits: what orders them.
    pub next_sequence: u64,
    /// Accepted puts since the cluster was formed.
    pub total_jobs: u64,
    /// TTR expiries since the cluster was formed.
    pub job_timeouts: u64,
    /// See [`Setting`](crate::Setting).
    pub puts_refused: bool,
    /// See [`Setting`](crate::Setting).
    pub jobs_max: u64,
    /// See [`Setting`](crate::Setting).
    pub job_bytes_max: u64,
    /// See [`Setting`](crate::Setting).
    pub tubes_max: u64,
    /// See [`Setting`](crate::Setting).
    pub watch_names_max: u32,
    /// See [`Setting`](crate::Setting).
    pub feature_level: u32,
    /// Node ids that are never accepted again, ascending.
    pub retired: Vec<NodeId>,
    /// Holds with a lower sequence number were in progress during a cluster fault. 0 below level 3.
    pub fault_sequence: u64,
    /// See [`LeaderCommand::ConfirmHealth`](crate::LeaderCommand::ConfirmHealth). 0 below level 3.
    pub health_confirmed: Timestamp,
    /// The first job id given out at level 3; 0 below it.
    pub first_level_3_job: u64,
    /// See [`Setting`](crate::Setting). `None` until the leader sets it.
    pub history_bytes_max: Option<u64>,
    /// See [`Setting`](crate::Setting). 0 until the leader sets it.
    pub history_cluster_id: u64,
    /// The periods that do not count toward retention, oldest first: one for each restore. Empty below level 4.
    pub retention_pauses: Vec<RetentionPause>,
}

/// The time from a backup to the first entry of the cluster that was restored from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionPause {
    /// When the backup was taken.
    pub from: Timestamp,
    /// The time of that entry; equal to `from` until it is applied.
    pub until: Timestamp,
}

impl MetaRow {
    /// Raises the feature level. It never falls: a level that was in force has entries in the log that
    /// need it. No other row has to change, so a restore can apply this to an image.
    pub fn raise_level(&mut self, level: u32) {
        if self.feature_level < crate::LEVEL_3 && level >= crate::LEVEL_3 {
            // Faults were not recorded until now.
            self.fault_sequence = self.next_sequence;
            self.first_level_3_job = self.next_job;
        }
        self.feature_level = self.feature_level.max(level);
    }

    /// Skips job IDs and sequence numbers that a lost cluster may have assigned. Clients remember both: the sequence
    /// numbers as versions of queues and documents, and as the bounds of selections.
    pub fn skip_ids(&mut self, count: u64) {
        self.next_job = self.next_job.saturating_add(count);
        // The gap of the IDs can be too large to repeat within the 53 bits of a JSON number.
        self.next_sequence = self.next_sequence.saturating_add(count.min(1 << 40));
    }

    /// Stops the retention periods of all messages from this time until the next entry.
    pub fn pause_retention(&mut self, from: Timestamp) {
        let from = from.max(self.now);
        self.retention_pauses.pop_if(|last| last.until == last.from);
        self.retention_pauses
            .push(RetentionPause { from, until: from });
    }

    /// Ends a pause that began before `now`. Returns whether there was one.
    pub(crate) fn resume_retention(&mut self, now: Timestamp) -> bool {
        let last = self.retention_pauses.last_mut();
        let open = last.filter(|last| last.until == last.from && last.from < now);
        open.map(|pause| pause.until = now).is_some()
    }

    /// When a retention period that began at `since` ends.
    pub(crate) fn retention_end(&self, since: Timestamp, retention: Seconds) -> Timestamp {
        let extend = |end: Timestamp, pause: &RetentionPause| match pause.from < end {
            true => end.after_ms(pause.until.ms_since(pause.from.max(since))),
            false => end,
        };
        self.retention_pauses
            .iter()
            .fold(since.after(retention), extend)
    }
}

/// A tube that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TubeRow {
    /// Its key.
    pub id: TubeId,
    /// Its name, unique among tubes.
    pub name: TubeName,
    /// Origins that have sessions using or watching it, ascending. From level 4, the default origin keeps a paused tube.
    pub references: Vec<IncarnationId>,
    /// Length of the running pause; 0 if none.
    pub pause: Seconds,
    /// When the running pause ends; meaningless without one.
    pub pause_until: Timestamp,
    /// Accepted puts since the tube was created.
    pub total_jobs: u64,
    /// Deleted jobs since the tube was created.
    pub deletes: u64,
    /// Successful pauses since the tube was created.
    pub pauses: u64,
}

/// A job's header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRow {
    /// Its key.
    pub id: JobId,
    /// Its place among jobs of equal priority: its id for a put.
    pub order: u64,
    /// Its tube; another one only if it is moved out of or into a queue.
    pub tube: TubeId,
    /// Urgency.
    pub priority: Priority,
    /// The delay last requested.
    pub delay: Seconds,
    /// How long a worker may hold it. 0 for a message that follows its queue's processing timeout (level 3).
    pub ttr: Seconds,
    /// When it was put.
    pub created: Timestamp,
    /// Where it is in its life.
    pub state: JobState,
    /// Reservations so far: the fencing token of a hold.
    pub reserves: u32,
    /// Those of them that no client was told of.
    pub undelivered: u32,
    /// TTR expiries so far.
    pub timeouts: u32,
    /// Releases so far.
    pub releases: u32,
    /// Burials so far.
    pub buries: u32,
    /// Kicks so far.
    pub kicks: u32,
    /// Length of the body.
    pub body_bytes: u32,
    /// CRC-32C of the body.
    pub body_crc: u32,
    /// See [`Message::trailer_bytes`](crate::managed::Message::trailer_bytes).
    pub trailer_bytes: u32,
    /// The worker that has pulled it (level 3).
    pub worker: Option<Arc<WorkerInfo>>,
}

/// Where a job is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// May be reserved.
    Ready,
    /// Becomes ready at `until`.
    Delayed {
        /// When.
        until: Timestamp,
    },
    /// Held.
    Reserved {
        /// By whom.
        holder: SessionId,
        /// Its TTR is over when now > deadline.
        deadline: Timestamp,
        /// Orders the holds of one session.
        sequence: u64,
        /// When it was reserved; 0 below feature level 2.
        reserved_at: Timestamp,
        /// The time that was granted at first; 0 in a plain tube and below feature level 3.
        initial_ttr: Seconds,
    },
    /// Laid aside.
    Buried {
        /// Orders the burials of one tube.
        sequence: u64,
    },
}

/// What is known of one node's origins. Stays when an origin ends, so that runs never repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncarnationRow {
    /// Its key.
    pub node: NodeId,
    /// The highest run ever opened.
    pub highest_epoch: Epoch,
    /// Whether that run is open.
    pub open: bool,
    /// The last batch of the open run that was carried out.
    pub last_seq: u64,
    /// Whether its waiters are passed over.
    pub suspended: bool,
}

/// A parked reserve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedReserveRow {
    /// Its key.
    pub session: SessionId,
    /// Its place in line.
    pub sequence: u64,
    /// What it watches. A tube that does not exist (any more) is waited for by name.
    pub tubes: Vec<TubeName>,
    /// When it times out; `None` is never.
    pub timeout_at: Option<Timestamp>,
    /// What it waits for if it is a pull.
    pub pull: Option<PullOptions>,
}

impl Row {
    /// The key of this row.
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
        }
    }
}
