//! An index for listing and counting a queue's dead letters, whichever queue now contains them.
//!
//! A dead letter's *source* is the queue in which it exhausted its retries or was rejected. Its
//! *host* is the queue that contains it now.

use std::collections::BTreeMap;

use trellis_types::{JobId, TubeName};

use crate::TubeId;

/// The source ID of an imported dead letter, whose source is known only by name. Real tube IDs
/// start at 1.
pub(crate) const SOURCE_BY_NAME: TubeId = TubeId(0);

/// The host of a dead letter that is in its source queue. An `Option` would cost eight more bytes
/// per entry.
pub(crate) const AT_SOURCE: TubeId = TubeId(0);

/// Dead letters by source queue. One that was buried in its source without ever moving may be
/// missing, because it need not have an `Arrival`.
///
/// The index is up to date only between log entries, so `apply` must not read it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DeadLetterIndex {
    /// For each source queue's name, its dead letters in order of arrival, each with its host or
    /// [`AT_SOURCE`].
    pub(crate) by_source: BTreeMap<TubeName, BTreeMap<(u64, JobId), TubeId>>,
    /// The number of dead letters that are outside their source, by
    /// [`DeadLetterInfo::queue`](crate::managed::DeadLetterInfo::queue) and
    /// [`DeadLetterInfo::tube`](crate::managed::DeadLetterInfo::tube).
    pub(crate) moved_by_source: BTreeMap<(TubeName, TubeId), u64>,
    /// The number of dead letters that are outside their source, by host.
    pub(crate) moved_by_host: BTreeMap<TubeId, u64>,
}
