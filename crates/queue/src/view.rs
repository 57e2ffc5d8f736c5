//! Read-only views of the state, which queries such as `stats`, `stats-job` and `stats-tube`
//! return.

use trellis_types::{Epoch, IncarnationId, JobId, NodeId, Priority, Seconds, SessionId, TubeName};

use crate::managed::MessageView;

/// The size of a tube's jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TubeUsage<'a> {
    pub name: &'a TubeName,
    pub jobs: u64,
    /// A lower bound of the accounted memory. It omits what the state does not total by tube, such
    /// as labels and deduplication records.
    pub memory_bytes: u64,
    pub body_bytes: u64,
}

/// The data of `stats-job` (protocol 7.4). Times are relative to the `now` of the query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobView {
    pub id: JobId,
    pub tube: TubeName,
    /// `ready`, `delayed`, `reserved` or `buried`.
    pub state: &'static str,
    /// The session that has reserved the job.
    pub holder: Option<SessionId>,
    pub priority: Priority,
    /// The whole seconds since the job was created.
    pub age_seconds: u64,
    /// The delay that was last requested.
    pub delay: Seconds,
    pub ttr: Seconds,
    /// The whole seconds until the TTR or the delay ends. It is 0 for a ready or buried job.
    pub time_left_seconds: u64,
    /// The number of reservations, without those that no client received.
    pub reserves: u32,
    /// The number of TTR expiries.
    pub timeouts: u32,
    pub releases: u32,
    pub buries: u32,
    pub kicks: u32,
    pub body_bytes: u32,
    /// The CRC-32C of the stored body.
    pub body_crc: u32,
}

/// The replicated part of `stats-tube` (protocol 7.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TubeView {
    pub name: TubeName,
    /// The number of ready jobs with a priority below 1024.
    pub urgent: u64,
    pub ready: u64,
    pub reserved: u64,
    pub delayed: u64,
    pub buried: u64,
    /// The number of jobs put into the tube since it was created.
    pub total_jobs: u64,
    /// The number of blocked reserves and pulls that watch the tube.
    pub waiting: u64,
    /// The number of jobs that `delete` has removed from the tube since it was created.
    pub deletes: u64,
    /// The number of `pause-tube` commands since the tube was created.
    pub pauses: u64,
    /// The length of the current pause, or 0 if the tube is not paused.
    pub pause: Seconds,
    /// The whole seconds until the pause ends, or 0 if the tube is not paused.
    pub pause_left_seconds: u64,
}

/// The replicated part of `stats` (protocol 7.2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerView {
    /// The number of ready jobs with a priority below 1024.
    pub urgent: u64,
    pub ready: u64,
    pub reserved: u64,
    pub delayed: u64,
    pub buried: u64,
    /// The total size of all bodies.
    pub job_bytes: u64,
    /// The number of TTR expiries since the cluster was bootstrapped.
    pub job_timeouts: u64,
    /// The number of jobs created since the cluster was bootstrapped.
    pub total_jobs: u64,
    pub tubes: u64,
    /// The number of blocked reserves and pulls.
    pub waiting: u64,
    /// Whether puts are refused for lack of disk space.
    pub puts_refused: bool,
    pub feature_level: u32,
}

/// A tube that a pending routing rule assigns to another group, but that cannot move because it has
/// jobs, is a managed queue or is paused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MisplacedTube {
    pub name: TubeName,
    /// The number of jobs in the tube.
    pub jobs: u64,
    /// Whether the tube is a managed queue.
    pub is_queue: bool,
}

/// The state of a node's latest incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncarnationView {
    pub node: NodeId,
    /// The highest epoch that the node has ever opened.
    pub highest_epoch: Epoch,
    /// The node's open incarnation, or `None` if the latest one has ended.
    pub open: Option<IncarnationId>,
    /// The sequence number of the open incarnation's last applied batch.
    pub last_seq: u64,
    /// Whether the node applies entries late, so that others should not wait for it.
    pub lagging: bool,
    /// Whether the incarnation is suspended, so that its blocked reserves receive no jobs.
    pub suspended: bool,
}

/// The position at which a listing of messages continues. The meaning of the sort keys depends on
/// the listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCursor {
    /// The message group's ID, or 0 for messages without a key and in listings that are not grouped
    /// by key.
    pub message_group: u64,
    /// The first sort key: a priority, a due time or a burial sequence number.
    pub primary: u64,
    /// The second sort key: an order number or an arrival sequence number.
    pub secondary: u64,
    /// The message ID.
    pub job: u64,
}

/// Selects the messages of a listing by their key. The listing does not examine the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFilter<'a> {
    Any,
    Unkeyed,
    Only(&'a str),
}

impl<'a> From<Option<&'a str>> for KeyFilter<'a> {
    fn from(key: Option<&'a str>) -> Self {
        key.map_or(Self::Any, Self::Only)
    }
}

/// One page of a listing of messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageViewPage {
    pub messages: Vec<MessageView>,
    /// The position of the first entry that was not examined, or `None` at the end of the listing.
    pub next: Option<MessageCursor>,
    /// The number of entries examined, including those that were skipped or filtered out.
    pub examined: usize,
}
