//! M5: consumer changes and the circuit breaker. The cost of an outage is checked in `blame`.

use super::{count, trace::Trace};
use crate::{
    Coverage, Finding, Invariant,
    history::{SECOND, managed::Event},
    workload::scenario::{Consumer, Operation},
};

/// The minute that the breaker may take, plus the time for a message's delay and for the backlog before it.
const TRIED_WITHIN: u64 = 80 * SECOND;

pub(super) fn replaced(trace: &Trace<'_>) -> Result<(), Finding> {
    let (Some(Operation::Replace(new)), Some((_, at))) = (trace.scenario.operation, trace.operated)
    else {
        return Ok(());
    };
    for (life, seen) in trace.deliveries() {
        // beanstalkd workers may reserve from any queue.
        if life.sending > at && ![new, Consumer::Beanstalk].contains(&seen.delivery.consumer) {
            return trace.violation(
                Invariant::M5,
                seen.at,
                "a new message went to the old consumer",
                &[life],
            );
        }
    }
    Ok(())
}

/// A change to a schedule's URL and body takes effect as a whole or not at all.
pub(super) fn url_changes(trace: &Trace<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    // An unacknowledged change may take effect at any later time, but only once.
    let (mut current, mut uncertain) = (0, Vec::new());
    for &(at, ref event) in trace.events {
        match *event {
            Event::UrlChanged {
                change,
                acknowledged,
            } => {
                count(coverage, "URL changes of schedules", 1);
                count(
                    coverage,
                    "URL changes of schedules, unacknowledged",
                    (!acknowledged).into(),
                );
                match acknowledged {
                    true => current = change,
                    false => uncertain.push(change),
                }
            }
            Event::UrlRun { body, url, stored } => {
                let is_possible = |change| change == current || uncertain.contains(&change);
                // The URLs differ rightly only if a late change came between the run and its delivery.
                if ![body, url, stored].into_iter().all(is_possible)
                    || (url != body && stored == body)
                {
                    let words = format!(
                        "after change {current} of its schedule, a run delivered body {body} to URL {url}, and the \
                         schedule has body {stored}"
                    );
                    return trace.violation(Invariant::M5, at, &words, &[]);
                }
            }
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn starved(trace: &Trace<'_>) -> Result<(), Finding> {
    let scenario = trace.scenario;
    if scenario.consumers != [Consumer::Webhook] || scenario.outage.is_some() {
        return Ok(());
    }
    for life in &trace.messages {
        let (Some(sent), Some(first)) = (life.sent, life.deliveries.first()) else {
            continue;
        };
        let same_key = trace
            .deliveries()
            .filter(|(other, _)| life.plan.key.is_some() && other.plan.key == life.plan.key);
        let free = same_key
            .map(|(_, seen)| seen.at)
            .filter(|at| *at < first.at)
            .fold(sent, u64::max);
        if first.at > free + TRIED_WITHIN && trace.run.is_quiet(first.at - TRIED_WITHIN, first.at) {
            return trace.violation(
                Invariant::M5,
                first.at,
                "an untried message waited for more than a minute",
                &[life],
            );
        }
    }
    Ok(())
}
