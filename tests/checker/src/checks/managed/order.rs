//! Checks M4: a message with an ordered key is delivered only after the earlier messages with that
//! key have left the queue.

use super::{
    failures, timing,
    trace::{DeliveryTrace, MessageTrace, ScenarioTrace},
};
use crate::{
    Coverage, Finding, Invariant,
    history::Nanos,
    workload::scenario::{Action, Operation, Route},
};

/// One stay of a message in the main queue. A redriven message has two.
struct QueueStay<'a> {
    message: &'a MessageTrace<'a>,
    /// The earliest and the latest time at which the message can have entered the queue.
    arrival: (Nanos, Nanos),
    /// Whether the message entered the queue through a move or a redrive.
    moved: bool,
    /// The deliveries that may belong to this stay.
    deliveries: Vec<DeliveryTrace<'a>>,
    /// The time of the first delivery that certainly belongs to this stay or a later one.
    first_delivery: Option<Nanos>,
}

fn stays<'a>(trace: &ScenarioTrace<'_>, message: &'a MessageTrace<'a>) -> Vec<QueueStay<'a>> {
    let sent = QueueStay {
        message,
        arrival: (
            message.send_started_at,
            message.acknowledged_at.unwrap_or(Nanos::MAX),
        ),
        moved: false,
        deliveries: message.deliveries.clone(),
        first_delivery: message
            .deliveries
            .first()
            .map(|observed| observed.received_at),
    };
    match (
        message.plan.route,
        trace.operation_interval.zip(message.attempts_before_move),
    ) {
        (Route::Source, None) => Vec::new(),
        (Route::Source, Some((arrival, _))) => vec![QueueStay {
            arrival,
            moved: true,
            ..sent
        }],
        (_, None) => vec![sent],
        (_, Some((arrival, attempts))) => {
            let mut deliveries = message.deliveries.clone();
            deliveries.retain(|observed| observed.received_at > arrival.0);
            let certain = |observed: &&DeliveryTrace<'_>| {
                observed.delivery.attempt > Some(attempts) || observed.delivery.from > arrival.0
            };
            let first_delivery = deliveries
                .iter()
                .find(certain)
                .map(|observed| observed.received_at);
            vec![
                sent,
                QueueStay {
                    message,
                    arrival,
                    moved: true,
                    deliveries,
                    first_delivery,
                },
            ]
        }
    }
}

impl QueueStay<'_> {
    /// Whether this stay must end before `other` can be delivered.
    fn blocks(&self, other: &Self) -> bool {
        let earlier = if self.moved && other.moved {
            self.message
                .acknowledged_at
                .is_some_and(|sent| sent < other.message.send_started_at)
        } else {
            self.arrival.1 < other.arrival.0
        };
        // A delayed message does not block its key until it is due.
        earlier
            && self.message.plan.delay_s == 0
            && self.message.plan.key == other.message.plan.key
            && self.message.number != other.message.number
    }

    fn may_have_left(&self, trace: &ScenarioTrace<'_>, as_of: Nanos) -> bool {
        let removable = matches!(
            trace.scenario.operation,
            Some(Operation::Purge | Operation::Delete)
        ) || timing::may_expire(trace, self.message, as_of);
        self.message.has_action(Action::Ack, as_of)
            || failures::may_be_dead(trace, self.message, &self.deliveries, as_of)
            || removable
                && self
                    .deliveries
                    .iter()
                    .all(|observed| observed.delivery.from < as_of)
    }
}

pub(super) fn check(trace: &ScenarioTrace<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let keyed = trace
        .messages
        .iter()
        .filter(|message| trace.scenario.ordered && message.plan.key.is_some());
    let stays: Vec<_> = keyed.flat_map(|message| stays(trace, message)).collect();
    for later in &stays {
        let Some(time) = later.first_delivery else {
            continue;
        };
        for earlier in stays.iter().filter(|earlier| earlier.blocks(later)) {
            coverage.add_managed("ordered pairs checked", 1);
            if !earlier.may_have_left(trace, time) {
                let description = format!(
                    "message {} overtook message {}",
                    later.message.number, earlier.message.number
                );
                return trace.violation(
                    Invariant::M4,
                    time,
                    &description,
                    &[earlier.message, later.message],
                );
            }
        }
    }
    Ok(())
}
