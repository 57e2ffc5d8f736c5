//! Checks M2 and M8: the cluster counts the failures that consumers caused, and no others.
//!
//! The workload's consumers never give up on a pending request, and settle well within their
//! timeout. Any failure that they did not choose is therefore the cluster's fault. That includes
//! deliveries that no consumer saw.

use super::trace::{DeliveryTrace, MessageTrace, ScenarioTrace};
use crate::{
    Coverage, Finding, Invariant,
    history::{Nanos, NodeEvent, SECOND},
    workload::scenario::{Action, LONG_TIMEOUT_S, Operation, TIMEOUT_S},
};

/// The numbers of the faults that cut the clients' network. A healthy cluster cannot distinguish
/// them from failures of a worker.
const CLIENT_FAULTS: [u32; 2] = [16, 19];
/// A delivery that a client fault delayed can still begin this long after the fault has ended.
const CLIENT_RECOVERY_TIME: Nanos = 5 * SECOND;
/// The maximum time from a delivery until the cluster has counted its timeout.
const TIMEOUT_DETECTION_MAX: Nanos = (LONG_TIMEOUT_S as u64 + 4) * SECOND;
/// The maximum time by which a webhook receiver and a node may disagree about the order of
/// responses.
const REORDERING_MAX: Nanos = SECOND;

/// Whether the cluster may have counted this delivery as a failure by the time `as_of`.
fn may_count_as_failure(
    trace: &ScenarioTrace<'_>,
    message: &MessageTrace<'_>,
    observed: &DeliveryTrace<'_>,
    as_of: Nanos,
) -> bool {
    match observed.action.filter(|(time, _)| *time <= as_of) {
        Some((_, Action::Fail | Action::Crash)) => true,
        Some((_, Action::Abandon)) => !granting_node_died(trace, observed),
        Some((_, Action::Unavailable)) if trace.scenario.no_grace => true,
        // During an outage, an error may count only if the receiver also gave another kind of
        // response at about that time.
        Some((time, Action::Unavailable)) => {
            let earlier = message
                .deliveries
                .iter()
                .map(|other| other.received_at)
                .filter(|other| *other < observed.received_at);
            let window = earlier
                .max()
                .unwrap_or(observed.received_at)
                .saturating_sub(REORDERING_MAX)..time + REORDERING_MAX;
            let mut responses = trace.deliveries().filter_map(|(_, other)| other.action);
            responses.any(|(time, action)| action != Action::Unavailable && window.contains(&time))
        }
        _ => false,
    }
}

/// Whether the node that granted the delivery was killed while the delivery was certainly still
/// running.
fn granting_node_died(trace: &ScenarioTrace<'_>, observed: &DeliveryTrace<'_>) -> bool {
    let timeout = observed.delivery.timeout_s.unwrap_or(TIMEOUT_S);
    let running = observed.received_at
        ..observed.delivery.from + u64::from(timeout) * SECOND - trace.early_tolerance();
    trace.run.node_events.iter().any(|(time, node, event)| {
        *event == NodeEvent::Killed
            && running.contains(time)
            && observed.delivery.node.as_ref() == Some(node)
    })
}

/// Whether the cluster must count this delivery as a failure.
fn must_count_as_failure(
    trace: &ScenarioTrace<'_>,
    message: &MessageTrace<'_>,
    observed: &DeliveryTrace<'_>,
) -> bool {
    let all_faults_known = trace
        .run
        .header
        .managed
        .is_some_and(|load| load.all_faults_known);
    let healthy = || {
        all_faults_known
            && trace.run.is_fault_free(
                message.send_started_at,
                observed.received_at + TIMEOUT_DETECTION_MAX,
            )
    };
    // A late response of a replaced consumer is ignored.
    let replaced = matches!(trace.scenario.operation, Some(Operation::Replace(_)));
    match observed.action {
        // The circuit breaker may spare the messages of a busy queue, and those that follow an
        // outage.
        Some((_, Action::Fail)) if observed.delivery.consumer.is_webhook() => {
            trace.scenario.messages.len() == 1 && trace.scenario.outage.is_none() && healthy()
        }
        Some((_, Action::Unavailable)) => trace.scenario.no_grace && !replaced && healthy(),
        Some((_, Action::Fail)) => observed.confirmed_at.is_some(),
        Some((_, Action::Abandon | Action::Crash)) => healthy(),
        _ => false,
    }
}

/// Returns the maximum number of failures that `deliveries` can have cost the message by `as_of`.
/// After a client fault there is no limit.
fn failures_max(
    trace: &ScenarioTrace<'_>,
    message: &MessageTrace<'_>,
    deliveries: &[DeliveryTrace<'_>],
    as_of: Nanos,
) -> u64 {
    let until = message.done_at().map_or(as_of, |done| done.min(as_of));
    if trace.run.had_fault(
        &CLIENT_FAULTS,
        message.send_started_at.saturating_sub(CLIENT_RECOVERY_TIME),
        until,
    ) {
        return u32::MAX.into();
    }
    deliveries
        .iter()
        .filter(|observed| may_count_as_failure(trace, message, observed, as_of))
        .count() as u64
}

/// Whether `deliveries` can have made the message dead by `as_of`, by a rejection or by using up
/// its retries.
pub(super) fn may_be_dead(
    trace: &ScenarioTrace<'_>,
    message: &MessageTrace<'_>,
    deliveries: &[DeliveryTrace<'_>],
    as_of: Nanos,
) -> bool {
    deliveries
        .iter()
        .any(|observed| observed.has_action(Action::Reject, as_of))
        || failures_max(trace, message, deliveries, as_of) > trace.scenario.max_retries.into()
}

/// Checks that the cluster counts no more failures than consumers caused. A violation is reported
/// as M2, or as M5 if the scenario has an outage.
pub(super) fn check_upper_bound(
    trace: &ScenarioTrace<'_>,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    let invariant = trace
        .scenario
        .outage
        .map_or(Invariant::M2, |_| Invariant::M5);
    let interrupted = |message: &&MessageTrace<'_>| {
        let mut deliveries = message.deliveries.iter().zip(1..);
        message.deliveries.is_empty()
            || deliveries.any(|(observed, nth)| {
                observed.confirmed_at.is_none() || observed.delivery.attempt > Some(nth)
            })
    };
    for (message, observed) in trace.deliveries() {
        let Some(failures) = observed.delivery.failures else {
            continue;
        };
        coverage.add_managed("failure counts checked", 1);
        let allowed = failures_max(trace, message, &message.deliveries, observed.received_at);
        let is_unlimited = allowed == u64::from(u32::MAX);
        coverage.excuse_one("of failure counts: client fault", is_unlimited);
        if u64::from(failures) > allowed {
            let description =
                format!("a message has {failures} failures; consumers caused at most {allowed}");
            return trace.violation(invariant, observed.received_at, &description, &[message]);
        }
    }
    for (time, counters) in trace.counters() {
        let allowed: u64 = trace
            .messages
            .iter()
            .map(|message| failures_max(trace, message, &message.deliveries, time))
            .sum();
        if counters.failed > allowed {
            let description = format!(
                "{} failures were counted; consumers caused at most {allowed}",
                counters.failed
            );
            let suspects: Vec<_> = trace.messages.iter().filter(interrupted).collect();
            return trace.violation(invariant, time, &description, &suspects);
        }
    }
    Ok(())
}

/// Checks M8: the failures that must count appear in the queue's counters and use up the message's
/// retries.
pub(super) fn check_lower_bound(
    trace: &ScenarioTrace<'_>,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    let Some((time, counters, _)) = trace.audit() else {
        return Ok(());
    };
    let attempts_max = trace.scenario.max_retries as usize + 1;
    let attempts_max = match trace.scenario.operation {
        Some(Operation::Redrive) => 2 * attempts_max,
        Some(Operation::Settings) => attempts_max + 1,
        _ => attempts_max,
    };
    let (mut total, mut failed) = (0, Vec::new());
    // A send with an unknown outcome may be processed after the counters were read.
    for message in trace
        .messages
        .iter()
        .filter(|message| message.acknowledged_at.is_some())
    {
        let certain_failures: Vec<_> = message
            .deliveries
            .iter()
            .filter(|observed| must_count_as_failure(trace, message, observed))
            .collect();
        for observed in &message.deliveries {
            if observed.has_action(Action::Abandon, time)
                || observed.has_action(Action::Crash, time)
            {
                let must_count = must_count_as_failure(trace, message, observed);
                coverage.add_managed("timeouts and crashes that had to count", must_count.into());
                coverage.excuse_one("of timeouts and crashes: need not count", !must_count);
            }
        }
        let outlived = |last: &&DeliveryTrace<'_>| {
            certain_failures.len() > attempts_max
                || message
                    .deliveries
                    .iter()
                    .any(|observed| observed.delivery.from > last.received_at)
        };
        if certain_failures.get(attempts_max - 1).is_some_and(outlived) {
            return trace.violation(
                Invariant::M8,
                time,
                "a message outlived its retries",
                &[message],
            );
        }
        total += certain_failures.len() as u64;
        failed.extend(certain_failures.first().map(|_| message));
    }
    if counters.failed < total {
        let description = format!(
            "{} failures were counted; consumers caused at least {total}",
            counters.failed
        );
        return trace.violation(Invariant::M8, time, &description, &failed);
    }
    Ok(())
}
