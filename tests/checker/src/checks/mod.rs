//! The checks, and [`check`], which runs them all. `linearizability` searches for a valid order of
//! operations. The other modules check necessary conditions, which need no search.

mod availability;
mod clock;
mod disk;
mod exemptions;
mod groups;
mod ids;
mod linearizability;
mod long_jobs;
mod managed;
mod nodes;
mod order;
mod progress;
mod proxy;
mod quiescence;
mod replies;
mod true_time;

use std::collections::BTreeSet;

use trellis_types::TubeName;

use crate::{Coverage, Finding, HistoryError, Run, Verdict, history::Record, partition::Partition};

/// The maximum number of findings in a verdict. One bug often causes many violations.
const FINDINGS_MAX: usize = 20;

/// Checks a history against the invariants. Fails if the records do not form a valid history.
pub fn check(records: impl IntoIterator<Item = Record>) -> Result<Verdict, HistoryError> {
    let run = Run::from_records(records)?;
    Ok(check_run(&run))
}

fn check_run(run: &Run) -> Verdict {
    let partition = Partition::new(run);
    let mut coverage = Coverage {
        operations: run.ops.len() as u64,
        acknowledged: run.acknowledged_count(),
        unknown: run.ops.iter().filter(|op| op.reply().is_none()).count() as u64,
        faults: run.faults_in_effect,
        finals: run.final_states.len() as u64,
        ..Coverage::default()
    };
    // The per-job findings come first because they are the most specific. The stable sort keeps
    // them ahead of others with the same time.
    let mut job_results = linearizability::check_jobs(run, &partition, &mut coverage);
    let mut findings = std::mem::take(&mut job_results.findings);
    findings.extend(check_conditions(
        run,
        &partition,
        &job_results.failed_tubes,
        &mut coverage,
    ));
    // The tube search runs only if nothing has failed, because an invalid job would make its tube
    // fail for the same reason.
    let passed = findings.is_empty();
    if passed {
        findings.extend(linearizability::check_tubes(
            run,
            &partition,
            &job_results,
            &mut coverage,
        ));
    }
    exemptions::count(run, &partition, &mut coverage);
    findings.sort_by_key(|finding| finding.at);
    let omitted_findings = findings.len().saturating_sub(FINDINGS_MAX) as u64;
    findings.truncate(FINDINGS_MAX);
    Verdict {
        unmet_requirements: inconclusive_reasons(run, &coverage),
        findings,
        omitted_findings,
        coverage,
    }
}

/// Returns the requirements that the run did not meet. A run in which too little happened proves
/// nothing.
fn inconclusive_reasons(run: &Run, coverage: &Coverage) -> Vec<String> {
    let requirements = run.header.requirements;
    let mut reasons = Vec::new();
    let mut require = |label: &str, actual: u64, minimum: u64| {
        if actual < minimum {
            reasons.push(format!("{actual} {label}; at least {minimum} are required"));
        }
    };
    require(
        "operations were acknowledged",
        coverage.acknowledged,
        requirements.acknowledged,
    );
    require("faults took effect", coverage.faults, requirements.faults);
    require(
        "nodes reported their final state",
        coverage.finals,
        requirements.finals,
    );
    if run.header.managed.is_some() {
        let actual = |label| coverage.managed.get(label).copied().unwrap_or(0);
        require(
            "managed messages were acknowledged",
            actual("messages acknowledged"),
            1,
        );
        require(
            "scenarios have a well-formed history",
            actual("queues"),
            run.scenarios.len() as u64,
        );
    }
    if !run.clock_events.is_empty() {
        for label in true_time::REQUIRED {
            require(
                label,
                coverage.conditions.get(label).copied().unwrap_or(0),
                1,
            );
        }
    }
    reasons
}

/// Checks all necessary conditions. The delivery order is not checked in `failed_tubes`, which
/// contain a job that is not linearizable.
fn check_conditions(
    run: &Run,
    partition: &Partition,
    failed_tubes: &BTreeSet<TubeName>,
    coverage: &mut Coverage,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(ids::check(run, coverage));
    findings.extend(replies::check(run, partition, coverage));
    findings.extend(order::check(run, partition, failed_tubes, coverage));
    findings.extend(long_jobs::check(run, partition, coverage));
    findings.extend(proxy::check(run, coverage));
    findings.extend(availability::check(run, coverage));
    findings.extend(progress::check(run, coverage));
    findings.extend(disk::check(run, coverage));
    findings.extend(nodes::check(run, coverage));
    findings.extend(clock::check(run, partition, coverage));
    findings.extend(true_time::check(run, coverage));
    findings.extend(quiescence::check(run, partition, coverage));
    findings.extend(managed::check(run, coverage));
    if run.groups.is_sharded() {
        findings.extend(groups::check(run, partition, coverage));
    }
    findings
}
