//! Checks the part of M10 that no fault excuses: each failed job is unresolved, dismissed, or
//! copied exactly once.

use super::trace::ScenarioTrace;
use crate::{
    Coverage, Finding, Invariant,
    history::managed::{Event, FailedJob},
};

pub(super) fn check(trace: &ScenarioTrace<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (time, event) in trace.events {
        let Event::FailedJobsAudited { jobs, is_atomic } = event else {
            continue;
        };
        coverage.add_managed("failed jobs accounted for", jobs.len());
        for job in jobs {
            if let Some(fault) = fault_of(job, *is_atomic) {
                let description = format!("a failed job {fault}: {job:?}");
                return trace.violation(Invariant::M10, *time, &description, &[]);
            }
        }
    }
    Ok(())
}

fn fault_of(job: &FailedJob, is_atomic: bool) -> Option<&'static str> {
    if job.copies > u64::from(job.was_retried) {
        return Some("has too many copies");
    }
    if !is_atomic {
        return None;
    }
    if job.copies + job.dismissals > 1 {
        Some("was resolved twice")
    } else if job.is_unresolved && (job.was_retried || job.was_dismissed) {
        Some("is still unresolved")
    } else if !job.is_unresolved && job.copies == 0 && !job.was_dismissed {
        Some("is lost")
    } else {
        None
    }
}
