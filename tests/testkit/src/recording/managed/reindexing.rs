//! Checks that keys stay ordered and no message is lost while the settings of a backlog change in
//! steps.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::history::managed::Event;

use super::{
    Environment,
    context::{RETRY_PAUSE, ScenarioContext},
    http::{Request, messages, number},
};

/// With this many, each change takes several log entries.
const KEYS: u32 = 24;
const MESSAGES: u32 = 3 * KEYS;

pub(super) fn settings() -> Value {
    json!({
        "max_retries": null,
        "retry_delay_s": 0,
        "processing_timeout_s": 3,
        "per_key": {"ordered": true},
    })
}

/// Runs the check. `queue` must be empty, have these [`settings`], and have no other clients.
pub(super) async fn run<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
) -> Result<(), String> {
    let batch: Vec<_> = (0..MESSAGES)
        .map(|body| json!({"key": (body % KEYS).to_string(), "body": body}))
        .collect();
    let send = Request::queue("POST", queue, "/messages").header("idempotency-key", "backlog");
    context.record(Event::UnplannedSends {
        messages: MESSAGES.into(),
    });
    let send = send.json(&json!({"messages": batch}));
    context.expect_ok(send, &[]).await?;
    let is_done = AtomicBool::new(false);
    let consuming = async {
        let result = consume(context, queue).await;
        is_done.store(true, Ordering::Relaxed);
        result
    };
    let (changed, consumed) = tokio::join!(biased; change(context, queue, &is_done), consuming);
    changed.and(consumed)
}

/// Turns a retention and fairness on and off until `is_done` is set.
async fn change<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
    is_done: &AtomicBool,
) -> Result<(), String> {
    let mut is_on = true;
    while !is_done.load(Ordering::Relaxed) {
        let settings = json!({"retention_s": is_on.then_some(86_400), "per_key": {"fair": is_on}});
        let request = Request::queue("PATCH", queue, "").json(&settings);
        // A late duplicate of an earlier request can conflict with this one.
        context.expect_ok(request, &["conflict"]).await?;
        is_on = !is_on;
    }
    Ok(())
}

/// Receives every message. None may arrive before its predecessor was acknowledged.
async fn consume<P: Environment>(context: &ScenarioContext<P>, queue: &str) -> Result<(), String> {
    let mut received = BTreeSet::new();
    while received.len() < MESSAGES as usize {
        let pull = Request::queue("POST", queue, "/pull").json(&json!({"max": 6}));
        let response = context.expect_ok(pull, &[]).await?.body;
        let pulled = messages(&response);
        let bodies: Vec<_> = (pulled.iter())
            .filter_map(|message| number(&message["body"]))
            .collect();
        let mut predecessors = bodies.iter().filter_map(|body| body.checked_sub(KEYS));
        if predecessors.any(|body| !received.contains(&body)) {
            return Err(format!(
                "a message overtook its key's earlier one: {response}"
            ));
        }
        received.extend(bodies);
        if !pulled.is_empty() {
            let leases: Vec<_> = pulled.iter().map(|message| &message["lease_id"]).collect();
            let ack = Request::queue("POST", queue, "/settle").json(&json!({"ack": leases}));
            context.expect_ok(ack, &[]).await?;
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}
