//! The changes that `apply` reports, and the keys that identify rows.

use bytes::Bytes;
use trellis_types::{JobId, NodeId, SessionId, SessionKey};

use crate::{
    TubeId,
    managed::{
        DocumentId, FailedJobMove, MessageGroupId, Resolution, ResolvedJobRemoval, SegmentRecord,
    },
};

/// One effect of `apply` on the state. The store and other consumers follow the state through these
/// changes (design 3.6).
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The body of a new job. A [`Self::Row`] change in the same outcome names the job's metadata.
    Body {
        job: JobId,
        /// A copy, so that it does not keep the entry's buffer alive.
        body: Bytes,
    },
    /// The row with this key may have changed. [`Machine::row`](crate::Machine::row) returns its
    /// new value, or `None` if it was deleted.
    Row(Key),
    /// A record of message history. It is deleted together with the row of its segment. If the
    /// record keeps a body, the store copies the job's body into it.
    HistoryRecord(Box<SegmentRecord>),
    /// Failed jobs move between history segments. The store must first write the records of the
    /// source, whose row the same outcome deletes.
    FailedJobMove(FailedJobMove),
    /// Resolved jobs leave a history segment. The store must delete them atomically with the
    /// segment's new row.
    ResolvedJobRemoval(ResolvedJobRemoval),
}

/// The key of one [`Row`](crate::Row) of the replicated state. Every put creates several keys, so a
/// test keeps this type small.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    /// The single row with the cluster time, global counters and settings.
    Meta,
    Tube(TubeId),
    /// A job's metadata, without its body.
    Job(JobId),
    /// The latest incarnation of a node.
    Incarnation(NodeId),
    /// A session's blocked reserve or pull.
    BlockedReserve(SessionId),
    /// The configuration of a managed queue.
    Queue(TubeId),
    /// The counters of a managed queue.
    Counters(TubeId),
    /// A queue's statistics over time, at one resolution.
    TimeSeries(TubeId, Resolution),
    /// A message's optional attributes, such as its key, labels and failure count.
    Attributes(JobId),
    /// The messages of a queue that share one key.
    MessageGroup(MessageGroupId),
    /// A deduplication record, identified by its hash.
    DedupRecord([u64; 2]),
    /// A small named value, such as a token or schedule, that is opaque to the state machine.
    Document(DocumentId),
    /// The routing table, which assigns tubes to groups.
    Routing,
    /// A segment of message history, identified by its number.
    HistorySegment(u64),
    /// The description of a session's worker.
    Worker(SessionId),
    /// The record of a session that `trellis proxy` can resume.
    Resumable(SessionKey),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_stays_small() {
        assert_eq!(size_of::<Key>(), 32);
    }
}
