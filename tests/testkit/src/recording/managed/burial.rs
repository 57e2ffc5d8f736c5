//! Checks that a queue buries a failed message by default, and that a move leaves it buried.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::{history::managed::Event, workload::scenario::TIMEOUT_S};

use super::{
    Environment,
    context::ScenarioContext,
    http::{Request, messages},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn settings() -> Value {
    json!({"max_retries": 0, "processing_timeout_s": TIMEOUT_S})
}

/// Both queues must be empty and have no other clients, and `from` must be configured with
/// [`settings`].
pub(super) async fn run<P: Environment>(
    context: &ScenarioContext<P>,
    from: &str,
    to: &str,
) -> Result<(), String> {
    context.record(Event::UnplannedSends { messages: 2 });
    let send = Request::queue("POST", from, "/messages")
        .header("idempotency-key", "both")
        .json(&json!({"messages": [{"body": "fails"}, {"body": "waits", "delay_s": 43_200}]}));
    let sent = context.expect_ok(send, &[]).await?.body;
    let [failing, waiting] =
        [0, 1].map(|index| sent["messages"][index]["id"].as_str().unwrap_or_default());

    // `get` fails if the queue has dropped the message. After a lost response, its lease times out.
    while context.get(from, &format!("/messages/{failing}")).await?["state"] != "dead" {
        let pulled = context
            .send_once(&Request::queue("POST", from, "/pull"))
            .await;
        for message in pulled.iter().flat_map(|pulled| messages(&pulled.body)) {
            let failure = json!({"fail": [{"lease_id": message["lease_id"]}]});
            let settle = Request::queue("POST", from, "/settle").json(&failure);
            context.expect_ok(settle, &[]).await?;
        }
        sleep(POLL_INTERVAL).await;
    }

    let select = Request::queue("POST", from, "/selections").json(&json!({"all": true}));
    let selection = &context.expect_ok(select, &[]).await?.body["selection"];
    let action = json!({"action": "move", "to": to, "selection": selection});
    let request = Request::queue("POST", from, "/actions").json(&action);
    let progress = context.expect_ok(request, &[]).await?.body;
    if progress["skipped"] != json!([{"reason": "buried", "count": 1, "ids": [failing]}]) {
        return Err(format!(
            "a move did not report the buried {failing}: {progress}"
        ));
    }
    context.get(to, &format!("/messages/{waiting}")).await?;
    let message = context.get(from, &format!("/messages/{failing}")).await?;
    if message["state"] == "dead" {
        Ok(())
    } else {
        Err(format!("a move has changed a buried message: {message}"))
    }
}
