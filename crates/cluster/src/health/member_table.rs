//! The latest report of each member, which the leader distributes to all nodes, and the result of
//! this node's latest hello to it.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use trellis_consensus::time;
use trellis_types::{Epoch, NodeId};

use crate::{DiskSpace, startup::hello::DurableProgress};

/// What is known about one member from its reports and, on the leader, from Raft.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberReport {
    /// The progress that the member's disk must hold at least.
    pub durable: DurableProgress,
    /// The member's last applied index.
    pub applied: u64,
    /// The space on the member's volume.
    pub disk: DiskSpace,
    /// The highest feature level that the member's binary supports, or 0 if it has not reported
    /// one.
    pub level: u32,
    /// The version of the member's binary.
    pub version: String,
    /// The peer address in the member's configuration.
    pub address: String,
    /// Whether the member is quarantined.
    pub quarantined: bool,
    /// The feature level that a caller on the member is waiting for, or 0. The leader does not
    /// distribute this field.
    pub requested_level: u32,
    /// Whether the member accepts clients. The leader distributes neither this field nor the next.
    pub is_serving: bool,
    /// Whether the member is unfit to lead.
    pub cannot_lead: bool,
    /// The number of jobs that fit in the member's memory, or 0 if it has not reported that.
    pub jobs_max: u64,
    /// The member's TLS mode for peer connections: `off`, `both` or `required`. Empty if it has not
    /// reported one.
    pub peer_tls: String,
    /// Why the member has fallen back to plaintext with a peer. Empty if it has not.
    pub tls_error: String,
    /// The member's wall clock at the time of the report, in milliseconds since 1970. `None` while
    /// the member is starting.
    pub wall_ms: Option<u64>,
}

/// The latest report of each member, with the time at which it was made.
///
/// Every node keeps a table, so that any of them can tell from a hello that a member has started
/// from a stale data directory (design 12.5). A row's durable progress never decreases, and its
/// other fields follow the newest report. The table is kept only in memory.
#[derive(Debug, Default)]
pub(crate) struct MemberTable {
    rows: Mutex<BTreeMap<NodeId, (MemberReport, Instant)>>,
    greetings: Mutex<BTreeMap<NodeId, Greeting>>,
}

impl MemberTable {
    /// Merges in a report that was `age` old when it arrived.
    pub(crate) fn update(&self, node: NodeId, report: MemberReport, age: Duration) {
        let now = time::now();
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

    /// Returns the progress that the disk of `node` must hold at least, or zeros if nothing is
    /// known.
    pub(crate) fn durable_progress(&self, node: NodeId) -> DurableProgress {
        self.rows
            .lock()
            .get(&node)
            .map(|(report, _)| report.durable)
            .unwrap_or_default()
    }

    /// Returns the report of `node` and its age.
    pub(crate) fn get(&self, node: NodeId) -> Option<(MemberReport, Duration)> {
        self.rows
            .lock()
            .get(&node)
            .map(|(report, reported_at)| (report.clone(), time::since(*reported_at)))
    }

    pub(super) fn report_age(&self, node: NodeId) -> Option<Duration> {
        let rows = self.rows.lock();
        rows.get(&node)
            .map(|(_, reported_at)| time::since(*reported_at))
    }

    pub(super) fn greeting(&self, node: NodeId) -> Option<Greeting> {
        self.greetings.lock().get(&node).cloned()
    }

    pub(super) fn record_greeting(&self, node: NodeId, greeting: Greeting) {
        self.greetings.lock().insert(node, greeting);
    }

    /// Drops the results for the members that are no longer greeted, which would become outdated.
    pub(super) fn retain_greetings(&self, keep: impl Fn(NodeId) -> bool) {
        self.greetings.lock().retain(|node, _| keep(*node));
    }

    /// Returns all reports with their ages.
    pub(crate) fn all(&self) -> Vec<(NodeId, MemberReport, Duration)> {
        let rows = self.rows.lock();
        rows.iter()
            .map(|(node, (report, reported_at))| (*node, report.clone(), time::since(*reported_at)))
            .collect()
    }

    /// Drops the nodes for which `keep` returns false, so that the table is bounded by the
    /// membership.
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

/// The result of a hello to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Greeting {
    Answered,
    /// The member has answered, but does not admit this node. Holds the message for the operator.
    Refusing(String),
    /// Holds the cause, as a message for the operator.
    Failed(String),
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
