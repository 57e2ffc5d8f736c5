//! The checks. `linearizability` searches for a valid order of operations. The other modules check necessary
//! conditions, which need no search.

mod clock;
mod disk;
mod groups;
mod ids;
pub(crate) mod linearizability;
mod managed;
mod nodes;
mod order;
mod quiescence;
mod replies;

use std::collections::BTreeSet;

use trellis_types::TubeName;

use crate::{Coverage, Finding, Run, partition::Partition};

/// Checks all necessary conditions. The delivery order is not checked in `failed_tubes`, which contain a job that is
/// not linearizable.
pub(crate) fn check_conditions(
    run: &Run,
    partition: &Partition,
    failed_tubes: &BTreeSet<TubeName>,
    coverage: &mut Coverage,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(ids::check(run, coverage));
    findings.extend(replies::check(run, partition, coverage));
    findings.extend(order::check(run, partition, failed_tubes, coverage));
    findings.extend(disk::check(run, coverage));
    findings.extend(nodes::check(run, coverage));
    findings.extend(clock::check(run, partition, coverage));
    findings.extend(quiescence::check(run, partition, coverage));
    findings.extend(managed::check(run, coverage));
    if run.groups.is_sharded() {
        findings.extend(groups::check(run, partition, coverage));
    }
    findings
}
