//! M6: delays, leases and retention never end early.

use super::trace::{Life, Trace};
use crate::{
    Finding, Invariant,
    history::{Nanos, SECOND},
    workload::scenario::{Action, Consumer, LONG_TIMEOUT_S, Operation, Route, TIMEOUT_S},
};

/// The fault number of a restore, which ends all deliveries.
pub(super) const RESTORE: u32 = 47;

fn due(life: &Life<'_>) -> Nanos {
    life.sending + u64::from(life.plan.delay_s) * SECOND
}

pub(super) fn may_expire(trace: &Trace<'_>, life: &Life<'_>, by: Nanos) -> bool {
    let retention = trace.scenario.retention_s;
    retention.is_some_and(|seconds| due(life) + u64::from(seconds) * SECOND <= by + trace.early())
}

pub(super) fn delays(trace: &Trace<'_>) -> Result<(), Finding> {
    for (life, seen) in trace.deliveries() {
        let invariant = match life.plan.route {
            Route::Source if !trace.strict => continue,
            Route::Source => Invariant::M4,
            _ => Invariant::M6,
        };
        if seen.at + trace.early() < due(life) {
            return trace.violation(
                invariant,
                seen.at,
                "a message was delivered before it was due",
                &[life],
            );
        }
    }
    Ok(())
}

/// Nobody else receives a leased message, even if the granting node dies.
pub(super) fn leases(trace: &Trace<'_>) -> Result<(), Finding> {
    for (life, lease) in trace
        .deliveries()
        .filter(|(_, seen)| seen.delivery.consumer == Consumer::Lease)
    {
        let from = lease.delivery.from;
        let raised = life.plan.route != Route::Put
            && trace.after(Operation::Settings).is_some_and(|at| at < from);
        let seconds =
            lease
                .delivery
                .timeout_s
                .unwrap_or(if raised { LONG_TIMEOUT_S } else { TIMEOUT_S });
        let deadline = lease.extended.unwrap_or(from) + u64::from(seconds) * SECOND - trace.early();
        let settled = lease
            .handled
            .filter(|(_, action)| *action != Action::Abandon);
        let until = settled.map_or(deadline, |(at, _)| at.min(deadline));
        for other in &life.deliveries {
            let later =
                other.delivery.attempt > lease.delivery.attempt || other.delivery.from > lease.at;
            if later && other.at < until && !trace.run.had_fault(&[RESTORE], from, other.at) {
                return trace.violation(
                    Invariant::M6,
                    other.at,
                    &format!("a lease of {seconds} s ended early"),
                    &[life],
                );
            }
        }
    }
    Ok(())
}

pub(super) fn retention(trace: &Trace<'_>) -> Result<(), Finding> {
    for (at, counters) in trace.counters() {
        let old = trace
            .messages
            .iter()
            .filter(|life| life.done().is_none() && may_expire(trace, life, at))
            .count();
        if counters.expired > old as u64 {
            let words = format!(
                "{} messages expired; only {old} were old enough",
                counters.expired
            );
            return trace.violation(Invariant::M6, at, &words, &[]);
        }
    }
    Ok(())
}
