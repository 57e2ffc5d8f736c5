//! The upper bound of M6: no message is delivered after its retention period, and each is discarded soon.

use super::{
    count,
    timing::RESTORE,
    trace::{Life, Trace},
};
use crate::{
    Coverage, Finding, Invariant,
    history::{MILLI, Nanos, SECOND},
    workload::scenario::{LONG_TIMEOUT_S, Operation, Route},
};

/// The longest that a healthy cluster takes to respond, or to pass a granted delivery to its consumer.
const LATENCY: Nanos = SECOND;
/// The longest delivery, including one extension.
const DELIVERY_MAX: Nanos = (2 * LONG_TIMEOUT_S as u64 + 2) * SECOND;
/// The longest backoff of a message that a move takes along.
const SOURCE_BACKOFF: Nanos = 2 * SECOND;

/// The time by which a message has certainly expired, if that is known and no restore has postponed it until `by`.
fn expiry(trace: &Trace<'_>, life: &Life<'_>, by: Nanos) -> Option<Nanos> {
    // A schedule sends its message after the acknowledgement.
    let sent = life.sent.filter(|_| life.plan.route != Route::Schedule)?;
    let due = sent + u64::from(life.plan.delay_s) * SECOND;
    let start = match trace.scenario.operation {
        // The period starts again when a message enters the queue.
        Some(Operation::Move | Operation::Redrive) => due.max(trace.operated?.1 + SOURCE_BACKOFF),
        _ => due,
    };
    let retention = u64::from(trace.scenario.retention_s?) * SECOND;
    let end = start + retention + trace.run.header.bounds.late_ms * MILLI;
    (!trace.run.had_fault(&[RESTORE], life.sending, by)).then_some(end)
}

fn is_healthy(trace: &Trace<'_>, from: Nanos, to: Nanos) -> bool {
    let load = trace.run.header.managed;
    load.is_some_and(|load| load.all_faults_known) && trace.run.is_quiet(from, to)
}

pub(super) fn not_delivered(trace: &Trace<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (life, seen) in trace.deliveries() {
        let Some(expiry) = expiry(trace, life, seen.at) else {
            continue;
        };
        count(coverage, "deliveries checked against retention", 1);
        let earliest = seen.at.saturating_sub(LATENCY);
        let granted = match is_healthy(trace, earliest, seen.at) {
            true => earliest.max(seen.delivery.from),
            false => seen.delivery.from,
        };
        if granted > expiry {
            let words = "a message was delivered after its retention period";
            return trace.violation(Invariant::M6, seen.at, words, &[life]);
        }
    }
    Ok(())
}

pub(super) fn discarded(trace: &Trace<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (at, counters) in trace.counters() {
        let read = at.saturating_sub(LATENCY);
        // A fault can leave a delivery that no consumer has seen.
        if !is_healthy(trace, read.saturating_sub(DELIVERY_MAX), at) {
            continue;
        }
        let is_overdue = |life: &&Life<'_>| {
            let is_over = life.deliveries.iter().all(|seen| {
                let end = seen.confirmed.unwrap_or(seen.at + DELIVERY_MAX);
                end < read
            });
            is_over && expiry(trace, life, at).is_some_and(|expiry| expiry < read)
        };
        let overdue: Vec<_> = trace.messages.iter().filter(is_overdue).collect();
        count(coverage, "messages that had to be discarded", overdue.len());
        let allowed = (trace.messages.len() - overdue.len()) as u64;
        if !overdue.is_empty() && counters.backlog > allowed {
            let words = format!(
                "the queue has {} messages; only {allowed} are within their retention period or in flight",
                counters.backlog
            );
            return trace.violation(Invariant::M6, at, &words, &overdue);
        }
    }
    Ok(())
}
