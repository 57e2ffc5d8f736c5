//! Checks M5: changes of a queue's consumer or a schedule's URL take effect, the circuit breaker
//! starves no message, and retries flood no receiver. The module `failures` checks that an outage
//! costs no retries.

use super::trace::ScenarioTrace;
use crate::{
    Coverage, Finding, Invariant,
    history::{MILLI, SECOND, managed::Event},
    workload::scenario::{Action, Consumer, Operation},
};

/// The longest wait for a message's first delivery: the minute that the circuit breaker may take,
/// plus the message's delay and the backlog before it.
const FIRST_ATTEMPT_DELAY_MAX: u64 = 80 * SECOND;

/// The shortest time from a webhook's failure to its retry: one second, less the jitter of a
/// queue's backoff and the error of cluster time.
const RETRY_DELAY_MIN: u64 = 400 * MILLI;

/// Checks that a healthy cluster waits before it retries a webhook, even in a queue without a
/// backoff.
pub(super) fn check_retry_pace(
    trace: &ScenarioTrace<'_>,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    let load = trace.run.header.managed;
    // With these operations, the operator asks for a delivery at once.
    let is_restarted = matches!(
        trace.scenario.operation,
        Some(Operation::Redrive | Operation::Replace(_))
    );
    if trace.scenario.consumers != [Consumer::Webhook]
        || is_restarted
        || !load.is_some_and(|load| load.all_faults_known)
    {
        return Ok(());
    }
    for message in &trace.messages {
        for (failed, next) in message
            .deliveries
            .iter()
            .zip(message.deliveries.iter().skip(1))
        {
            let Some((failed_at, Action::Fail | Action::Unavailable | Action::Throttle)) =
                failed.action
            else {
                continue;
            };
            if !trace
                .run
                .is_fault_free(failed.received_at, next.received_at)
            {
                continue;
            }
            coverage.add_managed("webhook retries that had to wait", 1);
            if next.received_at < failed_at + RETRY_DELAY_MIN {
                let description = "a webhook was retried without a delay";
                return trace.violation(Invariant::M5, next.received_at, description, &[message]);
            }
        }
    }
    Ok(())
}

/// Checks that a message sent after the consumer was replaced does not go to the old consumer.
pub(super) fn check_replaced_consumer(trace: &ScenarioTrace<'_>) -> Result<(), Finding> {
    let (Some(Operation::Replace(new_consumer)), Some((_, time))) =
        (trace.scenario.operation, trace.operation_interval)
    else {
        return Ok(());
    };
    for (message, observed) in trace.deliveries() {
        // beanstalkd workers may reserve from any queue.
        if message.send_started_at > time
            && ![new_consumer, Consumer::Beanstalk].contains(&observed.delivery.consumer)
        {
            return trace.violation(
                Invariant::M5,
                observed.received_at,
                "a new message went to the old consumer",
                &[message],
            );
        }
    }
    Ok(())
}

/// Checks that a change to a schedule's URL and body takes effect as a whole or not at all.
pub(super) fn check_url_changes(
    trace: &ScenarioTrace<'_>,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    // An unacknowledged change may take effect at any later time, but only once.
    let (mut current, mut uncertain) = (0, Vec::new());
    for &(time, ref event) in trace.events {
        match *event {
            Event::UrlChanged {
                change,
                acknowledged,
            } => {
                coverage.add_managed("URL changes of schedules", 1);
                coverage.add_managed(
                    "URL changes of schedules, unacknowledged",
                    (!acknowledged).into(),
                );
                if acknowledged {
                    current = change
                } else {
                    uncertain.push(change)
                }
            }
            Event::UrlRun { body, url, stored } => {
                let is_possible = |change| change == current || uncertain.contains(&change);
                // The URL may differ from the body only if a late change took effect between the
                // run and its delivery.
                if ![body, url, stored].into_iter().all(is_possible)
                    || (url != body && stored == body)
                {
                    let description = format!(
                        "after change {current} of its schedule, a run delivered body {body} to URL {url}, and the \
                         schedule has body {stored}"
                    );
                    return trace.violation(Invariant::M5, time, &description, &[]);
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks that a healthy cluster first delivers each message to an available webhook within
/// [`FIRST_ATTEMPT_DELAY_MAX`].
pub(super) fn check_starvation(trace: &ScenarioTrace<'_>) -> Result<(), Finding> {
    let scenario = trace.scenario;
    if scenario.consumers != [Consumer::Webhook] || scenario.outage.is_some() {
        return Ok(());
    }
    for message in &trace.messages {
        let (Some(sent), Some(first)) = (message.acknowledged_at, message.deliveries.first())
        else {
            continue;
        };
        let same_key = trace
            .deliveries()
            .filter(|(other, _)| message.plan.key.is_some() && other.plan.key == message.plan.key);
        let unblocked_at = same_key
            .map(|(_, observed)| observed.received_at)
            .filter(|time| *time < first.received_at)
            .fold(sent, u64::max);
        if first.received_at > unblocked_at + FIRST_ATTEMPT_DELAY_MAX
            && trace.run.is_fault_free(
                first.received_at - FIRST_ATTEMPT_DELAY_MAX,
                first.received_at,
            )
        {
            return trace.violation(
                Invariant::M5,
                first.received_at,
                "an untried message waited for more than a minute",
                &[message],
            );
        }
    }
    Ok(())
}
