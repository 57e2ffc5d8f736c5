//! Checks that the callers of a queue, and those of its dead-letter queue, cannot affect each
//! other.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::{
    history::{SECOND, managed::Event},
    workload::scenario::LONG_TIMEOUT_S,
};

use super::{
    Environment,
    context::ScenarioContext,
    http::{Request, messages},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs both checks. `queue` and its dead-letter queue must be empty and have no other clients.
pub(super) async fn run<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
    dead_letter_queue: &str,
) -> Result<(), String> {
    check_shared_idempotency_key(context, queue).await?;
    check_dead_letter_in_flight(context, queue, dead_letter_queue).await
}

/// Two tokens send different messages with one idempotency key, and both repeat their request.
async fn check_shared_idempotency_key<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
) -> Result<(), String> {
    let mut tokens = Vec::new();
    for _ in 0..2 {
        let payload = json!({"name": "producer", "rights": [format!("produce:{queue}")]});
        let request = Request::new("POST", "tokens").json(&payload);
        tokens.push(context.expect_ok(request, &[]).await?.body);
    }
    context.record(Event::UnplannedSends { messages: 2 });
    let mut ids = Vec::new();
    for caller in [0, 1, 0, 1] {
        let secret = tokens[caller]["token"].as_str().unwrap_or_default();
        let payload =
            json!({"body": caller, "labels": {"from": "token"}, "dedup_id": caller.to_string()});
        let request = Request::queue("POST", queue, "/messages")
            .header("authorization", &format!("Bearer {secret}"))
            .header("idempotency-key", "shared");
        let response = context.expect_ok(request.json(&payload), &[]).await?.body;
        ids.push(response["messages"][0]["id"].clone());
    }
    let backlog = context.get(queue, "/stats").await?["backlog"].take();
    if ids[..2] != ids[2..] || ids[0] == ids[1] || backlog != 2 {
        return Err(format!(
            "two callers sent twice with one key, and got {ids:?} and a backlog of {backlog}"
        ));
    }
    for token in tokens {
        let path = format!("tokens/{}", token["id"].as_str().unwrap_or_default());
        let request = Request::new("DELETE", &path);
        context.expect_ok(request, &["token_not_found"]).await?;
    }
    Ok(())
}

/// A dead letter in flight can be neither settled nor deleted through its source queue.
async fn check_dead_letter_in_flight<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
    dead_letter_queue: &str,
) -> Result<(), String> {
    let post = |suffix, payload: Value| {
        context.expect_ok(Request::queue("POST", queue, suffix).json(&payload), &[])
    };
    let (message, pulled_at) = loop {
        if let Some(message) = pull(context, queue).await {
            post(
                "/settle",
                json!({"dead": [{"lease_id": message["lease_id"]}]}),
            )
            .await?;
        }
        let now = context.shared.now();
        match pull(context, dead_letter_queue).await {
            Some(message) => break (message, now),
            None => sleep(POLL_INTERVAL).await,
        }
    };
    let lease = message["lease_id"].as_str().unwrap_or_default();
    let settled = post("/settle", json!({"ack": [lease]})).await?.body;
    if settled["results"][lease]["status"] == "done" {
        return Err(format!(
            "{lease} of {dead_letter_queue} was settled through {queue}"
        ));
    }
    let delete = json!({"action": "delete", "ids": [message["id"]], "in_flight": true});
    let deleted = post("/actions", delete).await?;
    // If the requests were slow, the lease may have ended, and then the deletion is allowed.
    if deleted.body["done"] != 0 && context.shared.now() < pulled_at + SECOND {
        return Err(format!(
            "{lease} of {dead_letter_queue} was deleted through {queue}"
        ));
    }
    // Skip `check_report` if the delete request was retried. `check_report` ends the message's
    // lease, and a late duplicate of the delete request could then remove the message.
    if !deleted.retried && deleted.body["done"] == 0 {
        check_report(context, queue, dead_letter_queue, &message).await?;
    }
    Ok(())
}

/// Fails a delivery of `message` in `dead_letter_queue`, and checks that a failure report sent to
/// its original queue, `queue`, cannot overwrite the recorded error.
async fn check_report<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
    dead_letter_queue: &str,
    message: &Value,
) -> Result<(), String> {
    let failure = json!({"fail": [{"lease_id": message["lease_id"], "error": "settled"}]});
    let settle = Request::queue("POST", dead_letter_queue, "/settle").json(&failure);
    context.expect_ok(settle, &[]).await?;
    let path = format!("/messages/{}", message["id"].as_str().unwrap_or_default());
    let report = Request::queue("POST", queue, &format!("{path}/report"))
        .json(&json!({"error": "reported"}));
    context.send_retrying(&report).await;
    if context.get(dead_letter_queue, &path).await?["error"] == "reported" {
        return Err(format!(
            "{path} of {dead_letter_queue} got its error through {queue}"
        ));
    }
    Ok(())
}

async fn pull<P: Environment>(context: &ScenarioContext<P>, queue: &str) -> Option<Value> {
    let payload = json!({"max": 1, "timeout_s": LONG_TIMEOUT_S});
    let request = Request::queue("POST", queue, "/pull").json(&payload);
    messages(&context.send_once(&request).await?.body)
        .first()
        .cloned()
}
