//! Checks the lower bounds of M6: delays, leases and retention never end early.

use super::trace::{MessageTrace, ScenarioTrace};
use crate::{
    Finding, Invariant,
    history::{Nanos, SECOND},
    run::RESTORE,
    workload::scenario::{Action, Consumer, LONG_TIMEOUT_S, Operation, Route, TIMEOUT_S},
};

fn earliest_due(message: &MessageTrace<'_>) -> Nanos {
    message.send_started_at + u64::from(message.plan.delay_s) * SECOND
}

pub(super) fn may_expire(
    trace: &ScenarioTrace<'_>,
    message: &MessageTrace<'_>,
    as_of: Nanos,
) -> bool {
    let retention = trace.scenario.retention_s;
    retention.is_some_and(|seconds| {
        earliest_due(message) + u64::from(seconds) * SECOND <= as_of + trace.early_tolerance()
    })
}

pub(super) fn check_delays(trace: &ScenarioTrace<'_>) -> Result<(), Finding> {
    for (message, observed) in trace.deliveries() {
        let invariant = match message.plan.route {
            Route::Source => Invariant::M4,
            _ => Invariant::M6,
        };
        if observed.received_at + trace.early_tolerance() < earliest_due(message) {
            return trace.violation(
                invariant,
                observed.received_at,
                "a message was delivered before it was due",
                &[message],
            );
        }
    }
    Ok(())
}

/// Checks that a leased message is not delivered again before the lease is settled or expires, even
/// if the granting node dies. A restore is the only exception.
pub(super) fn check_leases(trace: &ScenarioTrace<'_>) -> Result<(), Finding> {
    for (message, lease) in trace
        .deliveries()
        .filter(|(_, observed)| observed.delivery.consumer == Consumer::Lease)
    {
        let from = lease.delivery.from;
        let timeout_raised = message.plan.route != Route::Put
            && trace
                .operation_completed_at(Operation::Settings)
                .is_some_and(|time| time < from);
        let seconds = lease.delivery.timeout_s.unwrap_or(if timeout_raised {
            LONG_TIMEOUT_S
        } else {
            TIMEOUT_S
        });
        let deadline = lease.extended_at.unwrap_or(from) + u64::from(seconds) * SECOND
            - trace.early_tolerance();
        let settled = lease
            .action
            .filter(|(_, action)| *action != Action::Abandon);
        let until = settled.map_or(deadline, |(time, _)| time.min(deadline));
        for other in &message.deliveries {
            let later = other.delivery.attempt > lease.delivery.attempt
                || other.delivery.from > lease.received_at;
            if later
                && other.received_at < until
                && !trace.run.had_fault(&[RESTORE], from, other.received_at)
            {
                return trace.violation(
                    Invariant::M6,
                    other.received_at,
                    &format!("a lease of {seconds} s ended early"),
                    &[message],
                );
            }
        }
    }
    Ok(())
}

/// Checks that the `expired` counter does not exceed the number of messages that were old enough to
/// expire.
pub(super) fn check_retention(trace: &ScenarioTrace<'_>) -> Result<(), Finding> {
    for (time, counters) in trace.counters() {
        let old_enough = trace
            .messages
            .iter()
            .filter(|message| message.done_at().is_none() && may_expire(trace, message, time))
            .count();
        if counters.expired > old_enough as u64 {
            let description = format!(
                "{} messages expired; only {old_enough} were old enough",
                counters.expired
            );
            return trace.violation(Invariant::M6, time, &description, &[]);
        }
    }
    Ok(())
}
