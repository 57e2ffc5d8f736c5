//! Checks I19: a node that cannot write to its disk stops acknowledging writes.

use std::collections::HashMap;

use crate::{
    Coverage, Finding, Invariant, Run, display,
    history::{MILLI, Nanos, NodeEvent},
};

/// A node may still acknowledge the writes that it receives within this time after a disk failure,
/// because it may not have noticed the failure yet.
const GRACE_PERIOD_MS: u64 = 1_000;

/// Reports the first write that a node received more than [`GRACE_PERIOD_MS`] after its disk
/// failed, and acknowledged before it was killed or restarted.
pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let mut disk_failures: HashMap<&str, Vec<(Nanos, Nanos)>> = HashMap::new();
    for (time, node, event) in &run.node_events {
        let intervals = disk_failures.entry(node).or_default();
        match event {
            NodeEvent::DiskFailed => intervals.push((*time, Nanos::MAX)),
            NodeEvent::Recovered => {}
            NodeEvent::Started | NodeEvent::Killed => {
                if let Some((_, to)) = intervals.last_mut() {
                    *to = (*to).min(*time);
                }
            }
        }
    }
    let count = disk_failures
        .values()
        .map(|intervals| intervals.len() as u64)
        .sum();
    coverage.conditions.insert("failed disks".to_owned(), count);
    let mut findings = Vec::new();
    for (index, op) in run.ops.iter().enumerate() {
        if !op.is_acknowledged() || op.call.may_bypass_log() {
            continue;
        }
        let (_, node) = run.client_and_node(op);
        let Some(intervals) = disk_failures.get(node) else {
            continue;
        };
        let violation = intervals.iter().find(|(from, to)| {
            op.invoked_at > from.saturating_add(GRACE_PERIOD_MS * MILLI) && op.completed_at < *to
        });
        if let Some((from, _)) = violation {
            let description = format!(
                "{node} acknowledged a change although its disk had failed at {}",
                display::format_time(run, *from)
            );
            let excerpt = display::format_ops(run, [index]);
            findings.push(Finding::new(
                run,
                Invariant::I19,
                op.completed_at,
                description,
                excerpt,
            ));
            break;
        }
    }
    findings
}
