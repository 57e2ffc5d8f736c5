use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use trellis_types::{Epoch, NodeId};

use super::DiskSpace;
use crate::membership::DurableProgress;

/// What a leader has seen of a member, as its answers to reports carry it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberReport {
    /// What its disk must hold at least.
    pub durable: DurableProgress,
    /// Its last applied index.
    pub applied: u64,
    /// Room on its volume.
    pub disk: DiskSpace,
    /// The highest feature level that its binary understands; 0 if it has not told.
    pub level: u32,
    /// The version of its binary.
    pub version: String,
    /// The peer address that its configuration names.
    pub address: String,
    /// Its state must not be relied upon.
    pub quarantined: bool,
    /// A feature level that somebody on it waits for; 0 if nobody does. Told to the leader only.
    pub requested_level: u32,
    /// As many jobs as its memory holds; 0 if it has not told.
    pub jobs_max: u64,
    /// Whether it speaks TLS with others: `off`, `both` or `required`; empty if it has not told.
    pub peer_tls: String,
    /// Why it has none with some member that knows it; empty if it has.
    pub tls_error: String,
}

/// The table of members that leaders spread: for each its run, highest term acknowledged, flushed
/// index, room on disk. Every node keeps the newest of what it was told, so that a member whose
/// volume was restored or went stale can be told so by whoever answers its hello.
///
/// Known figures never fall; the others are as of the newest report. Lost when the process ends.
///
/// Source: design 12.5.
#[derive(Debug, Default)]
pub(crate) struct MemberTable {
    rows: Mutex<BTreeMap<NodeId, (MemberReport, Instant)>>,
}

impl MemberTable {
    /// Takes one row in; `age` is how old it was when it arrived.
    pub(crate) fn update(&self, node: NodeId, report: MemberReport, age: Duration) {
        let now = crate::now();
        let reported_at = now.checked_sub(age).unwrap_or(now);
        let mut rows = self.rows.lock();
        match rows.get_mut(&node) {
            None => {
                rows.insert(node, (report, reported_at));
            }
            Some((old, old_reported_at)) => {
                let durable = max_progress(old.durable, report.durable);
                if reported_at >= *old_reported_at {
                    (*old, *old_reported_at) = (report, reported_at);
                }
                old.durable = durable;
            }
        }
    }

    /// What others must be told that this node's disk holds at least; zeros if nothing is known.
    pub(crate) fn durable_progress(&self, node: NodeId) -> DurableProgress {
        self.rows
            .lock()
            .get(&node)
            .map(|(report, _)| report.durable)
            .unwrap_or_default()
    }

    /// The row of one node and its age.
    pub(crate) fn get(&self, node: NodeId) -> Option<(MemberReport, Duration)> {
        self.rows
            .lock()
            .get(&node)
            .map(|(report, reported_at)| (report.clone(), crate::since(*reported_at)))
    }

    /// Whether the newest word of a node is at most this old.
    pub(crate) fn has_report_within(&self, node: NodeId, age_max: Duration) -> bool {
        let rows = self.rows.lock();
        rows.get(&node)
            .is_some_and(|(_, reported_at)| crate::since(*reported_at) <= age_max)
    }

    /// All rows with their ages.
    pub(crate) fn all(&self) -> Vec<(NodeId, MemberReport, Duration)> {
        let rows = self.rows.lock();
        rows.iter()
            .map(|(node, (report, reported_at))| {
                (*node, report.clone(), crate::since(*reported_at))
            })
            .collect()
    }

    /// Forgets nodes for which `keep` is false: the table is bounded by the membership.
    pub(crate) fn retain(&self, keep: impl Fn(NodeId) -> bool) {
        self.rows.lock().retain(|node, _| keep(*node));
    }
}

fn max_progress(old: DurableProgress, new: DurableProgress) -> DurableProgress {
    DurableProgress {
        epoch: Epoch(old.epoch.0.max(new.epoch.0)),
        term: old.term.max(new.term),
        flushed: old.flushed.max(new.flushed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(epoch: u64, flushed: u64, free: u64) -> MemberReport {
        MemberReport {
            durable: DurableProgress {
                epoch: Epoch(epoch),
                term: 1,
                flushed,
            },
            disk: DiskSpace { free, total: 100 },
            ..MemberReport::default()
        }
    }

    #[test]
    fn durable_progress_never_decreases_and_other_fields_follow_the_newest_report() {
        let table = MemberTable::default();
        table.update(NodeId(1), report(3, 50, 10), Duration::ZERO);
        table.update(NodeId(1), report(2, 70, 99), Duration::from_secs(5));
        let (row, _) = table.get(NodeId(1)).unwrap_or_default();
        assert_eq!(
            row.durable,
            DurableProgress {
                epoch: Epoch(3),
                term: 1,
                flushed: 70
            }
        );
        assert_eq!(row.disk.free, 10, "the second report was older");
        assert_eq!(
            table.durable_progress(NodeId(2)),
            DurableProgress::default()
        );
    }
}
