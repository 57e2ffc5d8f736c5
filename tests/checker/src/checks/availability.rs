//! Checks I26: a healthy cluster replies without `INTERNAL_ERROR`, and ends each reserve at its
//! timeout. It remains healthy during a planned operation.

use crate::{
    Coverage, Finding, Invariant, Operation, Run, display,
    history::{Call, Nanos, Reply, SECOND},
    operation::Outcome,
};

/// How long a planned stop may delay the end of a reserve. A draining node withholds `TIMED_OUT`
/// until it closes the connection.
const PLANNED_PAUSE_MAX: Nanos = 5 * SECOND;

/// An overload shows as a stall of the log. One that explains an error lasts for at least half of
/// the commit timeout before it.
const OVERLOAD_MIN: Nanos = 5 * SECOND / 2;

pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let unhealthy = run.unhealthy_periods();
    let mut findings = Vec::new();
    let mut excused_errors = 0_u64;
    for (index, op) in run.ops.iter().enumerate() {
        let mut report = |time, description: &str| {
            let excerpt = display::format_ops(run, [index]);
            findings.push(Finding::new(
                run,
                Invariant::I26,
                time,
                description.to_owned(),
                excerpt,
            ));
        };
        if op.outcome == Outcome::Replied(Reply::InternalError) {
            let is_near_fault = unhealthy
                .iter()
                .any(|(from, to)| (*from..=*to).contains(&op.completed_at));
            if is_near_fault || is_overloaded(run, op) {
                excused_errors += 1;
            } else {
                report(op.completed_at, "a healthy cluster replied INTERNAL_ERROR");
            }
        }
        // An operation that was still open at the end of the history has no duration.
        if let Some(bound) = latest_end(run, op, &unhealthy)
            && op.completed_at > bound
            && op.completed_at < Nanos::MAX
        {
            report(bound, "a reserve did not end at its timeout");
        }
    }
    coverage.excuse("error near a fault or an overload", excused_errors);
    findings
}

/// Whether clients were waiting for a log that did not advance just before `op` failed. That is no
/// excuse if a planned stop may have caused it, or in the simulation, whose nodes need no CPU time.
fn is_overloaded(run: &Run, op: &Operation) -> bool {
    let from = op.completed_at.saturating_sub(OVERLOAD_MIN);
    run.has_real_processes()
        && !run.had_planned_stop(from, op.completed_at)
        && run.stalls_of(run.groups.all()).postpone(from) >= op.completed_at
}

/// Returns when a reserve with a timeout must have ended. A fault at that time postpones it until
/// the cluster has recovered.
fn latest_end(run: &Run, op: &Operation, unhealthy: &[(Nanos, Nanos)]) -> Option<Nanos> {
    let Call::Reserve {
        timeout: Some(timeout),
        ..
    } = &op.call
    else {
        return None;
    };
    let mut due = op.invoked_at + Nanos::from(timeout.0) * SECOND;
    if run.had_planned_stop(op.invoked_at, due + run.late()) {
        due += PLANNED_PAUSE_MAX;
    }
    for (from, to) in unhealthy {
        if *from <= due.saturating_add(run.late()) {
            due = due.max(*to);
        }
    }
    let due = run.stalls_of(run.groups.all()).postpone(due);
    Some(due.saturating_add(run.late()))
}
