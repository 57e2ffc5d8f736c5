//! Checks the upper bound of M6: no message is delivered after its retention period, and an expired
//! message is discarded promptly.

use super::trace::{MessageTrace, ScenarioTrace};
use crate::{
    Coverage, Finding, Invariant,
    history::{MILLI, Nanos, SECOND},
    run::RESTORE,
    workload::scenario::{LONG_TIMEOUT_S, Operation, Route},
};

/// The longest that a healthy cluster takes to respond, or to pass a granted delivery to its
/// consumer.
const LATENCY: Nanos = SECOND;
/// The maximum duration of a delivery, including one extension of its lease.
const DELIVERY_MAX: Nanos = (2 * LONG_TIMEOUT_S as u64 + 2) * SECOND;
/// The maximum backoff that a message keeps when it is moved.
const SOURCE_BACKOFF_MAX: Nanos = 2 * SECOND;

/// Returns the time by which the message has certainly expired. Returns `None` if that is unknown,
/// or if a restore before `as_of` may have postponed it.
fn expiry(trace: &ScenarioTrace<'_>, message: &MessageTrace<'_>, as_of: Nanos) -> Option<Nanos> {
    // A schedule sends its message after the acknowledgement.
    let sent = message
        .acknowledged_at
        .filter(|_| message.plan.route != Route::Schedule)?;
    let due = sent + u64::from(message.plan.delay_s) * SECOND;
    let start = match trace.scenario.operation {
        // The retention period restarts when a message enters the queue.
        Some(Operation::Move | Operation::Redrive) => {
            due.max(trace.operation_interval?.1 + SOURCE_BACKOFF_MAX)
        }
        _ => due,
    };
    let retention = u64::from(trace.scenario.retention_s?) * SECOND;
    let end = start + retention + trace.run.header.bounds.late_ms * MILLI;
    (!trace
        .run
        .had_fault(&[RESTORE], message.send_started_at, as_of))
    .then_some(end)
}

fn is_healthy(trace: &ScenarioTrace<'_>, from: Nanos, to: Nanos) -> bool {
    let load = trace.run.header.managed;
    load.is_some_and(|load| load.all_faults_known) && trace.run.is_fault_free(from, to)
}

pub(super) fn check_no_late_delivery(
    trace: &ScenarioTrace<'_>,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    for (message, observed) in trace.deliveries() {
        let Some(expiry) = expiry(trace, message, observed.received_at) else {
            continue;
        };
        coverage.add_managed("deliveries checked against retention", 1);
        let earliest = observed.received_at.saturating_sub(LATENCY);
        let granted = if is_healthy(trace, earliest, observed.received_at) {
            earliest.max(observed.delivery.from)
        } else {
            observed.delivery.from
        };
        if granted > expiry {
            let description = "a message was delivered after its retention period";
            return trace.violation(Invariant::M6, observed.received_at, description, &[message]);
        }
    }
    Ok(())
}

/// Checks that the backlog of a healthy cluster includes no expired message, unless a delivery of
/// it may be in flight.
pub(super) fn check_discarded(
    trace: &ScenarioTrace<'_>,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    for (time, counters) in trace.counters() {
        let read_at = time.saturating_sub(LATENCY);
        // A fault can leave a delivery that no consumer has seen.
        if !is_healthy(trace, read_at.saturating_sub(DELIVERY_MAX), time) {
            continue;
        }
        let is_overdue = |message: &&MessageTrace<'_>| {
            let deliveries_ended = message.deliveries.iter().all(|observed| {
                let end = observed
                    .confirmed_at
                    .unwrap_or(observed.received_at + DELIVERY_MAX);
                end < read_at
            });
            deliveries_ended && expiry(trace, message, time).is_some_and(|expiry| expiry < read_at)
        };
        let overdue: Vec<_> = trace.messages.iter().filter(is_overdue).collect();
        coverage.add_managed("messages that had to be discarded", overdue.len());
        let allowed = (trace.messages.len() - overdue.len()) as u64;
        if !overdue.is_empty() && counters.backlog > allowed {
            let description = format!(
                "the queue has {} messages; only {allowed} are within their retention period or in flight",
                counters.backlog
            );
            return trace.violation(Invariant::M6, time, &description, &overdue);
        }
    }
    Ok(())
}
