//! The events of one scenario, indexed by message.

use crate::{
    Coverage, Finding, Invariant, Run, display,
    history::{
        MILLI, Nanos,
        managed::{Counters, Delivery, Event},
    },
    workload::scenario::{Action, Consumer, Message, Operation, Route, Scenario},
};

/// The events of one scenario, grouped by message and delivery.
pub(super) struct ScenarioTrace<'a> {
    pub(super) run: &'a Run,
    pub(super) events: &'a [(Nanos, Event)],
    pub(super) scenario: &'a Scenario,
    /// The messages that the producer has started to send, indexed by message number.
    pub(super) messages: Vec<MessageTrace<'a>>,
    /// When the operator's action (the scenario's [`Operation`]) began and when it was
    /// acknowledged.
    pub(super) operation_interval: Option<(Nanos, Nanos)>,
}

/// What clients observed of one message.
pub(super) struct MessageTrace<'a> {
    pub(super) number: usize,
    pub(super) plan: &'a Message,
    pub(super) send_started_at: Nanos,
    pub(super) acknowledged_at: Option<Nanos>,
    pub(super) deliveries: Vec<DeliveryTrace<'a>>,
    /// The message's number of attempts when the operator moved it into the main queue. `None`
    /// unless it was certainly moved.
    pub(super) attempts_before_move: Option<u32>,
}

/// One delivery to a consumer, and what the consumer did with it.
#[derive(Clone, Debug)]
pub(super) struct DeliveryTrace<'a> {
    pub(super) received_at: Nanos,
    pub(super) delivery: &'a Delivery,
    /// When the consumer sent a successful request to extend the lease.
    pub(super) extended_at: Option<Nanos>,
    /// The consumer's action, and when it began.
    pub(super) action: Option<(Nanos, Action)>,
    /// When the cluster confirmed the action.
    pub(super) confirmed_at: Option<Nanos>,
}

impl DeliveryTrace<'_> {
    pub(super) fn has_action(&self, action: Action, as_of: Nanos) -> bool {
        self.action
            .is_some_and(|(time, taken)| taken == action && time <= as_of)
    }
}

impl MessageTrace<'_> {
    pub(super) fn has_action(&self, action: Action, as_of: Nanos) -> bool {
        self.deliveries
            .iter()
            .any(|observed| observed.has_action(action, as_of))
    }

    /// Returns when the cluster first confirmed an acknowledgement of the message.
    pub(super) fn done_at(&self) -> Option<Nanos> {
        let acks = self
            .deliveries
            .iter()
            .filter(|observed| observed.has_action(Action::Ack, Nanos::MAX));
        acks.filter_map(|observed| observed.confirmed_at).min()
    }
}

impl<'a> ScenarioTrace<'a> {
    /// Returns `None` if `events` does not start with [`Event::Began`], or refers to an unknown
    /// message or delivery.
    pub(super) fn new(run: &'a Run, events: &'a [(Nanos, Event)]) -> Option<Self> {
        let (_, Event::Began { scenario }) = events.first()? else {
            return None;
        };
        let mut trace = Self {
            run,
            events,
            scenario,
            messages: Vec::new(),
            operation_interval: None,
        };
        let mut deliveries = Vec::new();
        for &(time, ref event) in events {
            match *event {
                Event::Sending { message: number } => trace.messages.push(MessageTrace {
                    number,
                    plan: scenario.messages.get(number)?,
                    send_started_at: time,
                    acknowledged_at: None,
                    deliveries: Vec::new(),
                    attempts_before_move: None,
                }),
                Event::Sent { message: number } => {
                    trace.messages.get_mut(number)?.acknowledged_at = Some(time)
                }
                Event::Delivered(ref delivery) => deliveries.push(DeliveryTrace {
                    received_at: time,
                    delivery,
                    extended_at: None,
                    action: None,
                    confirmed_at: None,
                }),
                Event::Extended { delivery, from } => {
                    deliveries.get_mut(delivery)?.extended_at = Some(from)
                }
                Event::Handled { delivery, action } => {
                    deliveries.get_mut(delivery)?.action = Some((time, action))
                }
                Event::Confirmed { delivery } => {
                    deliveries.get_mut(delivery)?.confirmed_at = Some(time)
                }
                Event::Operated { from, ref moved } => {
                    trace.operation_interval = Some((from, time));
                    for (number, attempts) in moved {
                        trace.messages.get_mut(*number)?.attempts_before_move = Some(*attempts);
                    }
                }
                _ => {}
            }
        }
        for observed in deliveries {
            let number = scenario.message_of(&observed.delivery.body);
            if let Some(message) = number.and_then(|number| trace.messages.get_mut(number)) {
                message.deliveries.push(observed);
            }
        }
        Some(trace)
    }

    pub(super) fn deliveries(
        &self,
    ) -> impl Iterator<Item = (&MessageTrace<'a>, &DeliveryTrace<'a>)> {
        self.messages.iter().flat_map(|message| {
            message
                .deliveries
                .iter()
                .map(move |observed| (message, observed))
        })
    }

    pub(super) fn counters(&self) -> impl Iterator<Item = (Nanos, &Counters)> {
        self.events.iter().filter_map(|(time, event)| match event {
            Event::Counted(counters) | Event::Audited { counters, .. } => Some((*time, counters)),
            _ => None,
        })
    }

    pub(super) fn audit(&self) -> Option<(Nanos, &Counters, &[usize])> {
        self.events.iter().find_map(|(time, event)| match event {
            Event::Audited { counters, left } => Some((*time, counters, &left[..])),
            _ => None,
        })
    }

    /// Returns when `operation` was acknowledged, if it is the scenario's operation.
    pub(super) fn operation_completed_at(&self, operation: Operation) -> Option<Nanos> {
        let (_, time) = self.operation_interval?;
        (self.scenario.operation == Some(operation)).then_some(time)
    }

    /// How early a timer may fire without a violation.
    pub(super) fn early_tolerance(&self) -> Nanos {
        self.run.header.bounds.early_ms * MILLI
    }

    /// Returns a finding as an error. Its excerpt lists the scenario's settings and the deliveries
    /// of `messages`.
    pub(super) fn violation(
        &self,
        invariant: Invariant,
        time: Nanos,
        description: &str,
        messages: &[&MessageTrace<'_>],
    ) -> Result<(), Finding> {
        let format_time = |t| display::format_time(self.run, t);
        let settings = Scenario {
            messages: Vec::new(),
            ..self.scenario.clone()
        };
        let mut lines = vec![format!("{settings:?}")];
        lines.extend(self.operation_interval.map(|(from, to)| {
            format!(
                "{} to {}: the operation",
                format_time(from),
                format_time(to)
            )
        }));
        for message in messages {
            lines.push(format!(
                "{} message {}: {:?}",
                format_time(message.send_started_at),
                message.number,
                message.plan
            ));
            for observed in &message.deliveries {
                let Delivery {
                    consumer,
                    node,
                    attempt,
                    failures,
                    ..
                } = observed.delivery;
                let handled = observed
                    .action
                    .map(|(time, action)| format!(", {action:?} at {}", format_time(time)));
                let confirmed = observed
                    .confirmed_at
                    .map(|time| format!(", confirmed at {}", format_time(time)));
                lines.push(format!(
                    "  {} to {consumer:?} by {}, attempt {attempt:?}, failures {failures:?}{}{}",
                    format_time(observed.received_at),
                    node.as_deref().unwrap_or("any node"),
                    handled.unwrap_or_default(),
                    confirmed.unwrap_or_default(),
                ));
            }
        }
        let description = format!("queue {}: {description}", self.scenario.queue);
        Err(Finding::new(self.run, invariant, time, description, lines))
    }

    pub(super) fn record_coverage(&self, coverage: &mut Coverage) {
        coverage.add_managed("queues", 1);
        for message in self
            .messages
            .iter()
            .filter(|message| message.acknowledged_at.is_some())
        {
            coverage.add_managed("messages acknowledged", 1);
            let imported = matches!(message.plan.route, Route::Import | Route::ImportDead);
            coverage.add_managed("messages imported", imported.into());
            coverage.add_managed(
                "messages scheduled",
                (message.plan.route == Route::Schedule).into(),
            );
        }
        for (_, observed) in self.deliveries() {
            let label = match observed.delivery.consumer {
                Consumer::Beanstalk => "deliveries to beanstalkd workers",
                Consumer::Lease => "deliveries with a lease",
                Consumer::Batch => "deliveries to batch workers",
                _ if observed.has_action(Action::Unavailable, Nanos::MAX) => {
                    "deliveries to webhooks during an outage"
                }
                _ if observed.has_action(Action::Throttle, Nanos::MAX) => {
                    "deliveries to overloaded webhooks"
                }
                _ => "deliveries to webhooks",
            };
            coverage.add_managed(label, 1);
        }
        let label = match self.operation_interval.and(self.scenario.operation) {
            Some(Operation::Move) => "operator moves",
            Some(Operation::Redrive) => "operator redrives",
            Some(Operation::Purge) => "operator purges",
            Some(Operation::Delete) => "operator deletions of busy queues",
            Some(Operation::Settings) => "operator changes of settings",
            Some(Operation::Replace(_)) => "operator changes of consumers",
            None => return,
        };
        coverage.add_managed(label, 1);
    }
}
