//! The history records and metrics that accumulate while one entry is applied.

use crate::{
    Change, Timing, TubeId, TubeRow,
    managed::{HistoryRecord, Totals},
};

/// The history records and metrics of the entry that is being applied. Empty between entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EntryReport {
    pub(crate) records: Vec<(TubeId, HistoryRecord)>,
    /// The records that have been assigned to a segment, and the moves between segments.
    pub(crate) history_changes: Vec<Change>,
    pub(crate) timings: Vec<Timing>,
    pub(crate) removed_tubes: Vec<TubeRow>,
    /// What the entry has added to the totals of all queues.
    pub(crate) totals: Totals,
    /// The number of deliveries that a cluster fault has interrupted.
    pub(crate) excused_deliveries: u64,
    /// See [`Outcome::discarded_failed_jobs`](crate::Outcome::discarded_failed_jobs).
    pub(crate) discarded_failed_jobs: u64,
}
