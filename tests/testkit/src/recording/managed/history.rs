//! Compares a queue's message history with what the scenario's consumers saw.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use trellis_checker::{
    history::managed::{Delivery, Event},
    workload::scenario::{Action, Consumer, Route},
};

use super::{
    Place,
    context::Context,
    http::{Request, messages, number},
};

/// The name with which workers pull.
pub(super) const WORKER_NAME: &str = "lease-worker";

/// The attempts that the producer gives an imported message.
pub(super) const IMPORTED_ATTEMPTS: u32 = 2;

/// A delivery as its consumer saw it.
#[derive(Clone)]
pub(super) struct Observation {
    pub(super) message: Option<usize>,
    pub(super) delivery: Delivery,
    pub(super) action: Option<Action>,
    pub(super) is_confirmed: bool,
}

/// What the comparison found.
#[derive(Default)]
struct Tally {
    attempts: u64,
    gaps: Vec<String>,
    contradiction: Option<String>,
}

/// Reads the history of an idle main queue, and records how it compares.
pub(super) async fn compare<P: Place>(context: &Context<P>) -> Result<(), String> {
    let mut tally = Tally::default();
    let mut by_id: BTreeMap<String, Vec<Observation>> = BTreeMap::new();
    for seen in context.observations() {
        // Webhook IDs may have a prefix.
        let number = seen.delivery.id.rsplit('_').next().unwrap_or_default();
        by_id.entry(format!("msg_{number}")).or_default().push(seen);
    }
    for (id, seen) in &by_id {
        let request = Request::new("GET", &format!("messages/{id}?encoding=base64"));
        let timeline = context.expect(request, &[]).await?.body;
        if let Err(what) = compare_timeline(context, &timeline, seen, &mut tally) {
            tally.contradiction = Some(format!("{what}: {timeline}"));
        }
    }
    compare_search(context, &mut tally).await?;
    context.record(Event::HistoryRead {
        attempts: tally.attempts,
        gaps: tally.gaps,
        is_short: context.history_s() < Some(3_600),
        contradiction: tally.contradiction,
    });
    Ok(())
}

fn compare_timeline<P: Place>(
    context: &Context<P>,
    timeline: &Value,
    seen: &[Observation],
    tally: &mut Tally,
) -> Result<(), &'static str> {
    let (scenario, message) = (&context.scenario, &timeline["message"]);
    let Some(index) = seen[0].message else {
        return Ok(());
    };
    let is_imported = matches!(
        scenario.messages[index].route,
        Route::Import | Route::ImportDead
    );
    let excused = if is_imported { IMPORTED_ATTEMPTS } else { 0 };
    let has_gap =
        timeline["status"] == "gap" || number(&timeline["missing_attempts"]) > Some(excused);
    if has_gap {
        tally.gaps.push(timeline.to_string());
    }
    if message.is_object() {
        let body = STANDARD.decode(message["body_base64"].as_str().unwrap_or_default());
        if String::from_utf8_lossy(&body.unwrap_or_default()).trim() != scenario.body(index).trim()
        {
            return Err("the body differs");
        }
    }
    let is_done = message["finished"]["outcome"] == "done";
    let is_ack = |it: &Observation| it.action == Some(Action::Ack);
    let is_excused =
        |it: &Observation| it.delivery.consumer == Consumer::Beanstalk && is_late_delete(timeline);
    if seen
        .iter()
        .any(|it| is_ack(it) && it.is_confirmed && !is_excused(it))
        && !is_done
        && timeline["status"] != "gap"
    {
        return Err("an acknowledged message is not done");
    }
    // Consumers have gone on since `seen` was taken.
    let mut latest = context.observations().into_iter();
    if is_done && !latest.any(|it| it.message == Some(index) && is_ack(&it)) {
        return Err("a message is done that no consumer acknowledged");
    }
    let attempts = timeline["attempts"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    let numbers: BTreeSet<_> = attempts.iter().map(|it| number(&it["number"])).collect();
    if numbers.len() < attempts.len() {
        return Err("an attempt is recorded twice");
    }
    let delivered = attempts.iter().filter(|it| it["outcome"] != "undelivered");
    let is_running = message["state"] == "in_flight";
    if !has_gap && delivered.count() + usize::from(is_running) < seen.len() {
        return Err("consumers saw more deliveries than history has");
    }
    for seen in seen {
        let recorded = attempts
            .iter()
            .find(|it| number(&it["number"]) == seen.delivery.attempt);
        if let Some(attempt) = recorded {
            tally.attempts += 1;
            compare_attempt(attempt, seen)?;
        }
    }
    Ok(())
}

/// Whether a beanstalkd worker lost its reservation, and the message was deleted while nobody held it. The protocol has
/// no leases, so that worker's `delete` cannot be told from an operator's.
fn is_late_delete(timeline: &Value) -> bool {
    let mut attempts = timeline["attempts"].as_array().into_iter().flatten();
    timeline["message"]["finished"]["outcome"] == "deleted"
        && attempts.any(|it| {
            // A cluster that is short of memory does not record workers.
            (it["worker"].is_null() || it["worker"]["protocol"] == "beanstalk")
                && (it["outcome"] == "interrupted" || it["outcome"] == "timed_out")
        })
}

fn compare_attempt(attempt: &Value, seen: &Observation) -> Result<(), &'static str> {
    let (protocol, name) = match seen.delivery.consumer {
        Consumer::Beanstalk => ("beanstalk", ""),
        Consumer::Lease => ("http", WORKER_NAME),
        Consumer::Batch => ("websocket", ""),
        _ => ("webhook", ""),
    };
    // A cluster that is short of memory does not record workers.
    let worker = &attempt["worker"];
    if worker.is_object()
        && (worker["protocol"] != protocol || worker["name"].as_str().unwrap_or_default() != name)
    {
        return Err("an attempt has another worker");
    }
    let outcome = attempt["outcome"].as_str().unwrap_or_default();
    let is_possible = match (seen.action.filter(|_| seen.is_confirmed), outcome) {
        (_, "undelivered") => false,
        (_, "done") => seen.action == Some(Action::Ack),
        (Some(Action::Fail), _) => outcome == "failed",
        (Some(Action::Reject), _) => outcome == "rejected",
        (Some(Action::Release), _) => outcome == "released",
        // An acknowledgement also counts after its delivery has ended.
        _ => true,
    };
    is_possible
        .then_some(())
        .ok_or("an attempt has another outcome")
}

/// A search must find as many finished messages as the queue has counted.
async fn compare_search<P: Place>(context: &Context<P>, tally: &mut Tally) -> Result<(), String> {
    let queue = &context.scenario.queue;
    let before = context.get(queue, "/stats").await?;
    let (mut outcomes, mut cursor) = (Vec::new(), String::new());
    loop {
        // Each page goes to another node.
        let path = format!("/search?state=finished&limit=7{cursor}");
        let page = context.get(queue, &path).await?;
        outcomes.extend(
            messages(&page)
                .iter()
                .map(|it| it["finished"]["outcome"].clone()),
        );
        let Some(next) = page["next"].as_str() else {
            break;
        };
        cursor = format!("&cursor={next}");
    }
    let after = context.get(queue, "/stats").await?;
    for outcome in ["done", "dropped", "expired", "deleted"] {
        let found = outcomes.iter().filter(|it| *it == outcome).count() as u64;
        let [least, most] = [&before, &after].map(|it| it["totals"][outcome].as_u64().unwrap_or(0));
        let words = format!(
            "a search found {found} messages {outcome}; the queue counted {least} to {most}"
        );
        if found > most {
            tally.contradiction = Some(words);
        } else if found < least {
            tally.gaps.push(words);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_delete_is_late_only_after_a_lost_beanstalkd_reservation() {
        let is_late = |protocol: &str, attempt: &str, exit: &str| {
            is_late_delete(&json!({
                "attempts": [{"outcome": attempt, "worker": {"protocol": protocol}}],
                "message": {"finished": {"outcome": exit}},
            }))
        };
        assert!(is_late("beanstalk", "interrupted", "deleted"));
        assert!(is_late("beanstalk", "timed_out", "deleted"));
        assert!(!is_late("beanstalk", "failed", "deleted"));
        assert!(!is_late("beanstalk", "interrupted", "dropped"));
        assert!(!is_late("http", "interrupted", "deleted"));
    }
}
