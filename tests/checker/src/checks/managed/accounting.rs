//! Checks M1, M3, M7 and M9: every message is accounted for, delivered unaltered and eventually
//! processed, and operations have valid results. It also checks the limits on moves (M4).

use super::{
    failures, timing,
    trace::{MessageTrace, ScenarioTrace},
};
use crate::{
    Finding, Invariant,
    history::{Nanos, managed::Event},
    workload::scenario::{Action, Consumer, Exhausted, Operation},
};

/// Checks that one send creates only one message, and that a message is not delivered again after
/// it is done.
pub(super) fn check_identity(trace: &ScenarioTrace<'_>) -> Result<(), Finding> {
    for (message, observed) in trace.deliveries() {
        if observed.delivery.id != message.deliveries[0].delivery.id {
            return trace.violation(
                Invariant::M1,
                observed.received_at,
                "one send created two messages",
                &[message],
            );
        }
        if message
            .done_at()
            .is_some_and(|done| done < observed.delivery.from)
        {
            return trace.violation(
                Invariant::M1,
                observed.received_at,
                "a message was delivered after it was done",
                &[message],
            );
        }
    }
    Ok(())
}

/// Checks the events that can be judged one at a time: delivered bodies, limited moves, queue
/// deletions and unexpected responses.
pub(super) fn check_responses(trace: &ScenarioTrace<'_>) -> Result<(), Finding> {
    let scenario = trace.scenario;
    // A put with an unknown outcome may arrive after the deletion.
    let unknown_sends = trace
        .messages
        .iter()
        .filter(|message| message.acknowledged_at.is_none())
        .count() as u64;
    for (time, event) in trace.events {
        let (invariant, description) = match event {
            Event::Delivered(delivery) => {
                // These consumers receive the body as embedded JSON, which drops surrounding
                // whitespace.
                let is_embedded_json =
                    matches!(delivery.consumer, Consumer::Lease | Consumer::Batch);
                let sent = scenario
                    .message_of(&delivery.body)
                    .map(|number| scenario.body(number));
                if sent.is_some_and(|sent| {
                    sent == delivery.body || is_embedded_json && sent.trim() == delivery.body
                }) {
                    continue;
                }
                (
                    Invariant::M7,
                    format!("no client sent the body {:?}", delivery.body),
                )
            }
            Event::Limited { allowed, found } if found > allowed => (
                Invariant::M4,
                format!("{found} messages were moved into a queue that accepts {allowed}"),
            ),
            Event::Deleted { left } if *left > unknown_sends => (
                Invariant::M3,
                format!("{left} messages outlived their queue"),
            ),
            Event::Unexpected { response } => (Invariant::M3, response.clone()),
            _ => continue,
        };
        return trace.violation(invariant, *time, &description, &[]);
    }
    Ok(())
}

/// Checks that the queue's counters add up, and that each acknowledged message was processed, still
/// exists, or is gone for a counted reason.
pub(super) fn check_audit(trace: &ScenarioTrace<'_>) -> Result<(), Finding> {
    for (time, totals) in trace.counters() {
        if totals.sent + totals.moved_in
            != totals.done
                + totals.dropped
                + totals.expired
                + totals.deleted
                + totals.moved_out
                + totals.backlog
        {
            return trace.violation(
                Invariant::M1,
                time,
                &format!("the counters do not add up: {totals:?}"),
                &[],
            );
        }
    }
    let Some((time, counters, remaining)) = trace.audit() else {
        return Ok(());
    };
    let is_gone = |message: &&MessageTrace<'_>| {
        message.acknowledged_at.is_some()
            && !remaining.contains(&message.number)
            && !message.has_action(Action::Ack, time)
    };
    let gone: Vec<_> = trace.messages.iter().filter(is_gone).collect();
    for message in &gone {
        let purged = trace
            .operation_completed_at(Operation::Purge)
            .is_some_and(|purged| message.send_started_at < purged);
        let expired = counters.expired > 0 && timing::may_expire(trace, message, time);
        let dropped = trace.scenario.exhausted == Exhausted::Drop
            && failures::may_be_dead(trace, message, &message.deliveries, time);
        if !(purged || expired || dropped) {
            return trace.violation(
                Invariant::M1,
                time,
                &format!("a message is lost: {counters:?}"),
                &[message],
            );
        }
    }
    if gone.len() as u64 > counters.dropped + counters.expired + counters.deleted {
        return trace.violation(
            Invariant::M1,
            time,
            &format!("messages were removed without being counted: {counters:?}"),
            &gone,
        );
    }
    Ok(())
}

/// Checks that the scenario completed, if the run has a drain phase.
pub(super) fn check_progress(trace: &ScenarioTrace<'_>) -> Result<(), Finding> {
    let ended = trace.events.iter().any(|(_, event)| *event == Event::Ended);
    let Some(drain_phase) = trace.run.drain_phase.as_ref().filter(|_| !ended) else {
        return Ok(());
    };
    let unfinished: Vec<_> = trace
        .messages
        .iter()
        .filter(|message| !message.has_action(Action::Ack, Nanos::MAX))
        .collect();
    let description = format!(
        "the scenario did not complete; its last event is {:?}",
        trace.events.last()
    );
    trace.violation(
        Invariant::M9,
        drain_phase.ended_at,
        &description,
        &unfinished,
    )
}
