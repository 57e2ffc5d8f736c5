//! Checks that the callers of a queue, and those of its dead-letter queue, cannot affect each other.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::{
    history::{SECOND, managed::Event},
    workload::scenario::LONG_TIMEOUT_S,
};

use super::{
    Place,
    context::Context,
    http::{Request, messages},
};

const POLL: Duration = Duration::from_millis(200);

/// `dead` is the dead-letter queue of `queue`. Both are empty and have no other clients.
pub(super) async fn play<P: Place>(
    context: &Context<P>,
    queue: &str,
    dead: &str,
) -> Result<(), String> {
    share_a_key(context, queue).await?;
    hold_a_dead_letter(context, queue, dead).await
}

/// Two tokens send different messages with one idempotency key, and both repeat their request.
async fn share_a_key<P: Place>(context: &Context<P>, queue: &str) -> Result<(), String> {
    let mut tokens = Vec::new();
    for _ in 0..2 {
        let form = json!({"name": "producer", "rights": [format!("produce:{queue}")]});
        let request = Request::new("POST", "tokens").json(&form);
        tokens.push(context.expect(request, &[]).await?.body);
    }
    context.record(Event::Ballast { messages: 2 });
    let mut ids = Vec::new();
    for caller in [0, 1, 0, 1] {
        let secret = tokens[caller]["token"].as_str().unwrap_or_default();
        let form =
            json!({"body": caller, "labels": {"from": "token"}, "dedup_id": caller.to_string()});
        let request = Request::queue("POST", queue, "/messages")
            .header("authorization", &format!("Bearer {secret}"))
            .header("idempotency-key", "shared");
        let response = context.expect(request.json(&form), &[]).await?.body;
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
        context.expect(request, &["token_not_found"]).await?;
    }
    Ok(())
}

/// A dead letter in flight can be neither settled nor deleted through its source queue.
async fn hold_a_dead_letter<P: Place>(
    context: &Context<P>,
    queue: &str,
    dead: &str,
) -> Result<(), String> {
    let post =
        |rest, form: Value| context.expect(Request::queue("POST", queue, rest).json(&form), &[]);
    let (message, pulled_at) = loop {
        if let Some(message) = pull(context, queue).await {
            post(
                "/settle",
                json!({"dead": [{"lease_id": message["lease_id"]}]}),
            )
            .await?;
        }
        let now = context.shared.now();
        match pull(context, dead).await {
            Some(message) => break (message, now),
            None => sleep(POLL).await,
        }
    };
    let lease = message["lease_id"].as_str().unwrap_or_default();
    let settled = post("/settle", json!({"ack": [lease]})).await?.body;
    if settled["results"][lease]["status"] == "done" {
        return Err(format!("{lease} of {dead} was settled through {queue}"));
    }
    let delete = json!({"action": "delete", "ids": [message["id"]], "in_flight": true});
    let deleted = post("/actions", delete).await?.body;
    // After a delay the lease may have ended, and then the deletion is allowed.
    if deleted["done"] != 0 && context.shared.now() < pulled_at + SECOND {
        return Err(format!("{lease} of {dead} was deleted through {queue}"));
    }
    Ok(())
}

async fn pull<P: Place>(context: &Context<P>, queue: &str) -> Option<Value> {
    let form = json!({"max": 1, "timeout_s": LONG_TIMEOUT_S});
    let request = Request::queue("POST", queue, "/pull").json(&form);
    messages(&context.once(&request).await?.body)
        .first()
        .cloned()
}
