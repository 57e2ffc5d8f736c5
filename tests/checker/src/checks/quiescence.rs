//! Checks the state at the end of a run: no job is stuck (I6), and none exists without a put (I7).

use std::collections::HashSet;

use crate::{
    Coverage, Finding, Invariant, Run, display,
    history::{JobState, Reply},
    partition::Partition,
};

pub(super) fn check(run: &Run, partition: &Partition, coverage: &mut Coverage) -> Vec<Finding> {
    let mut findings = Vec::new();
    let jobs_left = run
        .final_states
        .iter()
        .map(|state| state.jobs.len() as u64)
        .max();
    coverage.conditions.insert(
        "jobs left at the end".to_owned(),
        jobs_left.unwrap_or_default(),
    );
    if let Some(drain_phase) = &run.drain_phase {
        if !drain_phase.drained {
            let description = format!("the drain phase did not finish: {}", drain_phase.remainder);
            findings.push(Finding::new(
                run,
                Invariant::I6,
                drain_phase.ended_at,
                description,
                Vec::new(),
            ));
        } else if let Some(finding) = check_no_job_left(run, partition) {
            findings.push(finding);
        }
    }
    findings.extend(check_unknown_jobs(run, partition));
    findings
}

/// Reports a job that remains in a final state although the drain phase reported success.
fn check_no_job_left(run: &Run, partition: &Partition) -> Option<Finding> {
    run.final_states.iter().find_map(|state| {
        let job = state.jobs.first()?;
        let description = format!(
            "the drain phase finished, but {} has {} jobs, starting with {} ({})",
            state.node,
            state.jobs.len(),
            job.job,
            job.state
        );
        let ops = partition
            .by_id
            .get(&job.job.0)
            .map(|job| partition.jobs[*job].ops.clone());
        let mut lines = display::format_ops(run, ops.unwrap_or_default());
        lines.push(format!(
            "{} at the end, on {}: {}",
            display::format_time(run, state.t),
            state.node,
            Reply::JobStats(job.clone())
        ));
        if job.state == JobState::Reserved {
            lines.push("no remaining session could have reserved it".to_owned());
        }
        Some(Finding::new(
            run,
            Invariant::I6,
            state.ended,
            description,
            lines,
        ))
    })
}

/// Reports a final state that has more jobs with unknown IDs than there were unseen puts to create
/// them.
fn check_unknown_jobs(run: &Run, partition: &Partition) -> Option<Finding> {
    let unseen_puts: usize = partition
        .tubes
        .values()
        .map(|tube| tube.unseen_puts.len())
        .sum();
    run.final_states.iter().find_map(|state| {
        let unknown_ids: HashSet<u64> = state
            .jobs
            .iter()
            .map(|job| job.job.0)
            .filter(|id| !partition.by_id.contains_key(id))
            .collect();
        let description = format!(
            "{} has {} jobs that no client put, including job {}; {unseen_puts} puts have an unknown outcome",
            state.node,
            unknown_ids.len(),
            unknown_ids.iter().min()?
        );
        (unknown_ids.len() > unseen_puts)
            .then(|| Finding::new(run, Invariant::I7, state.ended, description, Vec::new()))
    })
}
