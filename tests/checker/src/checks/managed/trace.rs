//! The events of one scenario, indexed by message.

use super::count;
use crate::{
    Coverage, Finding, Invariant, Run,
    history::{
        MILLI, Nanos,
        managed::{Counters, Delivery, Event},
    },
    slice,
    workload::scenario::{Action, Consumer, Message, Operation, Route, Scenario},
};

/// The feature level from which all rules apply.
const STRICT_FROM: u32 = 3;

pub(super) struct Trace<'a> {
    pub(super) run: &'a Run,
    pub(super) events: &'a [(Nanos, Event)],
    pub(super) scenario: &'a Scenario,
    pub(super) strict: bool,
    /// The feature level at which the scenario began.
    pub(super) level: u32,
    /// The messages whose sending began.
    pub(super) messages: Vec<Life<'a>>,
    /// When the operation began and when it was acknowledged.
    pub(super) operated: Option<(Nanos, Nanos)>,
}

/// What clients saw of one message.
pub(super) struct Life<'a> {
    pub(super) number: usize,
    pub(super) plan: &'a Message,
    pub(super) sending: Nanos,
    pub(super) sent: Option<Nanos>,
    pub(super) deliveries: Vec<Seen<'a>>,
    /// Its attempts before the operation moved it into the main queue.
    pub(super) moved_after: Option<u32>,
}

/// One delivery and its outcome.
#[derive(Clone, Debug)]
pub(super) struct Seen<'a> {
    pub(super) at: Nanos,
    pub(super) delivery: &'a Delivery,
    pub(super) extended: Option<Nanos>,
    pub(super) handled: Option<(Nanos, Action)>,
    pub(super) confirmed: Option<Nanos>,
}

impl Seen<'_> {
    pub(super) fn did(&self, action: Action, by: Nanos) -> bool {
        self.handled
            .is_some_and(|(at, did)| did == action && at <= by)
    }
}

impl Life<'_> {
    pub(super) fn did(&self, action: Action, by: Nanos) -> bool {
        self.deliveries.iter().any(|seen| seen.did(action, by))
    }

    /// When the cluster first confirmed that it is done.
    pub(super) fn done(&self) -> Option<Nanos> {
        let acks = self
            .deliveries
            .iter()
            .filter(|seen| seen.did(Action::Ack, Nanos::MAX));
        acks.filter_map(|seen| seen.confirmed).min()
    }
}

impl<'a> Trace<'a> {
    pub(super) fn new(run: &'a Run, events: &'a [(Nanos, Event)]) -> Option<Self> {
        let (_, Event::Began { scenario, level }) = events.first()? else {
            return None;
        };
        let mut trace = Self {
            run,
            events,
            scenario,
            strict: *level >= STRICT_FROM,
            level: *level,
            messages: Vec::new(),
            operated: None,
        };
        let mut deliveries = Vec::new();
        for &(at, ref event) in events {
            match *event {
                Event::Sending { message } => trace.messages.push(Life {
                    number: message,
                    plan: scenario.messages.get(message)?,
                    sending: at,
                    sent: None,
                    deliveries: Vec::new(),
                    moved_after: None,
                }),
                Event::Sent { message } => trace.messages.get_mut(message)?.sent = Some(at),
                Event::Delivered(ref delivery) => deliveries.push(Seen {
                    at,
                    delivery,
                    extended: None,
                    handled: None,
                    confirmed: None,
                }),
                Event::Extended { delivery, from } => {
                    deliveries.get_mut(delivery)?.extended = Some(from)
                }
                Event::Handled { delivery, action } => {
                    deliveries.get_mut(delivery)?.handled = Some((at, action))
                }
                Event::Confirmed { delivery } => deliveries.get_mut(delivery)?.confirmed = Some(at),
                Event::Operated { from, ref moved } => {
                    trace.operated = Some((from, at));
                    for (message, attempts) in moved {
                        trace.messages.get_mut(*message)?.moved_after = Some(*attempts);
                    }
                }
                _ => {}
            }
        }
        for seen in deliveries {
            let message = scenario.message_of(&seen.delivery.body);
            if let Some(life) = message.and_then(|message| trace.messages.get_mut(message)) {
                life.deliveries.push(seen);
            }
        }
        Some(trace)
    }

    pub(super) fn deliveries(&self) -> impl Iterator<Item = (&Life<'a>, &Seen<'a>)> {
        self.messages
            .iter()
            .flat_map(|life| life.deliveries.iter().map(move |seen| (life, seen)))
    }

    pub(super) fn counters(&self) -> impl Iterator<Item = (Nanos, &Counters)> {
        self.events.iter().filter_map(|(at, event)| match event {
            Event::Counted(counters) | Event::Audited { counters, .. } => Some((*at, counters)),
            _ => None,
        })
    }

    pub(super) fn audit(&self) -> Option<(Nanos, &Counters, &[usize])> {
        self.events.iter().find_map(|(at, event)| match event {
            Event::Audited { counters, left } => Some((*at, counters, &left[..])),
            _ => None,
        })
    }

    /// When this operation was acknowledged, if it is the scenario's.
    pub(super) fn after(&self, operation: Operation) -> Option<Nanos> {
        let (_, at) = self.operated?;
        (self.scenario.operation == Some(operation)).then_some(at)
    }

    /// How much too early a deadline may fire.
    pub(super) fn early(&self) -> Nanos {
        self.run.header.bounds.early_ms * MILLI
    }

    /// A violation, with the history of the messages that show it.
    pub(super) fn violation(
        &self,
        invariant: Invariant,
        at: Nanos,
        words: &str,
        messages: &[&Life<'_>],
    ) -> Result<(), Finding> {
        let moment = |t| slice::moment(self.run, t);
        let settings = Scenario {
            messages: Vec::new(),
            ..self.scenario.clone()
        };
        let mut lines = vec![format!("{settings:?}")];
        lines.extend(
            self.operated
                .map(|(from, to)| format!("{} to {}: the operation", moment(from), moment(to))),
        );
        for life in messages {
            lines.push(format!(
                "{} message {}: {:?}",
                moment(life.sending),
                life.number,
                life.plan
            ));
            for seen in &life.deliveries {
                let Delivery {
                    consumer,
                    node,
                    attempt,
                    failures,
                    ..
                } = seen.delivery;
                let handled = seen
                    .handled
                    .map(|(at, action)| format!(", {action:?} at {}", moment(at)));
                let confirmed = seen
                    .confirmed
                    .map(|at| format!(", confirmed at {}", moment(at)));
                lines.push(format!(
                    "  {} to {consumer:?} by {}, attempt {attempt:?}, failures {failures:?}{}{}",
                    moment(seen.at),
                    node.as_deref().unwrap_or("any node"),
                    handled.unwrap_or_default(),
                    confirmed.unwrap_or_default(),
                ));
            }
        }
        let words = format!("queue {}: {words}", self.scenario.queue);
        Err(Finding::new(self.run, invariant, at, words, lines))
    }

    pub(super) fn cover(&self, coverage: &mut Coverage) {
        count(coverage, "queues", 1);
        count(
            coverage,
            "queues created below feature level 3",
            (!self.strict).into(),
        );
        for life in self.messages.iter().filter(|life| life.sent.is_some()) {
            count(coverage, "messages acknowledged", 1);
            let imported = matches!(life.plan.route, Route::Import | Route::ImportDead);
            count(coverage, "messages imported", imported.into());
            count(
                coverage,
                "messages scheduled",
                (life.plan.route == Route::Schedule).into(),
            );
        }
        for (_, seen) in self.deliveries() {
            let what = match seen.delivery.consumer {
                Consumer::Beanstalk => "deliveries to beanstalkd workers",
                Consumer::Lease => "deliveries with a lease",
                Consumer::Batch => "deliveries to batch workers",
                _ if seen.did(Action::Unavailable, Nanos::MAX) => {
                    "deliveries to webhooks during an outage"
                }
                _ if seen.did(Action::Throttle, Nanos::MAX) => "deliveries to overloaded webhooks",
                _ => "deliveries to webhooks",
            };
            count(coverage, what, 1);
        }
        let what = match self.operated.and(self.scenario.operation) {
            Some(Operation::Move) => "operator moves",
            Some(Operation::Redrive) => "operator redrives",
            Some(Operation::Purge) => "operator purges",
            Some(Operation::Delete) => "operator deletions of busy queues",
            Some(Operation::Settings) => "operator changes of settings",
            Some(Operation::Replace(_)) => "operator changes of consumers",
            None => return,
        };
        count(coverage, what, 1);
    }
}
