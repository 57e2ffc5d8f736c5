use bytes::Bytes;
use trellis_types::{JobId, NodeId, SessionId};

use crate::{
    TubeId,
    managed::{DocumentId, MessageGroupId, Resolution, SegmentRecord},
};

/// The only way out of the machine: the disk, live views and counters all read this list.
///
/// It names what may have changed; the value is the machine's row of that key
/// ([`Machine::row`](crate::Machine::row)), `None` meaning that it is gone.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// A new job's body. The job's own row is named by a `Row` beside it.
    Body {
        /// Whose.
        job: JobId,
        /// The content, not a slice of the entry's buffer.
        body: Bytes,
    },
    /// The row of this key.
    Row(Key),
    /// A record of message history. It is deleted with the row of its segment. If it keeps a body, the store copies
    /// the job's.
    HistoryRecord(Box<SegmentRecord>),
}

/// Names one row of the machine's image. Every put moves some, so it stays small: see the test below.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    /// The one row of counters, time and settings.
    Meta,
    /// A tube.
    Tube(TubeId),
    /// A job's header.
    Job(JobId),
    /// What is known of a node's origins.
    Incarnation(NodeId),
    /// A parked reserve.
    BlockedReserve(SessionId),
    /// What makes a tube a queue.
    Queue(TubeId),
    /// What a queue counts.
    Counters(TubeId),
    /// The past of a queue in steps of one length.
    TimeSeries(TubeId, Resolution),
    /// What is special about a message.
    Attributes(JobId),
    /// The messages of one key.
    MessageGroup(MessageGroupId),
    /// A remembered request.
    DedupRecord([u64; 2]),
    /// A small named value.
    Document(DocumentId),
    /// Which group owns which tube.
    Routing,
    /// A segment of message history.
    HistorySegment(u64),
    /// The worker of a session.
    Worker(SessionId),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_stays_small() {
        assert_eq!(size_of::<Key>(), 32);
    }
}
