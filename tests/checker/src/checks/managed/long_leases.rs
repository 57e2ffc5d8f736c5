//! Checks the long polls with long leases (ADR 0025).

use super::trace::ScenarioTrace;
use crate::{
    Coverage, Finding, Invariant,
    history::{Nanos, NodeEvent, SECOND, managed::Event},
    run::RESTORE,
};

/// A pull that is served this long after it was sent has waited, or has outlasted the delivery
/// lease of its node.
const PROVISIONAL_AFTER: Nanos = 3 * SECOND / 2;

const LOST_RESPONSE: &str = "of long leases: lost with the response";

/// Checks that a lease that a client has does not end (M6), and that one that no client has does
/// (M9).
pub(super) fn check(trace: &ScenarioTrace<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for &(time, ref event) in trace.events {
        match *event {
            Event::LongLease {
                attempt,
                earlier_poll,
            } => {
                coverage.add_managed("long leases", 1);
                coverage.excuse_one(LOST_RESPONSE, false);
                coverage.add_managed("long leases after an unreceived one", (attempt > 1).into());
                if earlier_poll.is_some_and(|from| !trace.run.had_fault(&[RESTORE], from, time)) {
                    return trace.violation(Invariant::M6, time, "a long lease ended early", &[]);
                }
            }
            Event::Stranded {
                ref node,
                polled_at,
                sent_at,
            } => {
                // The checker cannot see when a lease was confirmed. A fault may therefore have
                // come between that and the response, unless the node could not confirm it at all.
                let was_dead =
                    polled_at + PROVISIONAL_AFTER < sent_at && is_down(trace, node, sent_at);
                let load = trace.run.header.managed;
                let was_healthy = load.is_some_and(|load| load.all_faults_known)
                    && !trace.run.may_lose_response(node, sent_at, time);
                if was_dead || was_healthy {
                    let description =
                        format!("a poll of {node} keeps a message that no client has received");
                    return trace.violation(Invariant::M9, time, &description, &[]);
                }
                coverage.excuse_one(LOST_RESPONSE, true);
            }
            _ => {}
        }
    }
    Ok(())
}

fn is_down(trace: &ScenarioTrace<'_>, node: &str, at: Nanos) -> bool {
    let mut events = trace.run.node_events.iter().rev();
    let last = events.find(|(time, name, _)| *time <= at && name == node);
    last.is_some_and(|(_, _, event)| *event == NodeEvent::Killed)
}
