//! Checks that a partly refused batch preserves the order within a key: after one message is
//! refused, later ones with its key are too.

use serde_json::{Value, json};
use trellis_checker::history::managed::Event;

use super::{Environment, context::ScenarioContext, http::Request};

pub(super) fn settings() -> Value {
    json!({"max_bytes": 20, "per_key": {"ordered": true}})
}

/// Runs the check. `queue` must be empty, have these [`settings`], and have no other clients.
pub(super) async fn run<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
) -> Result<(), String> {
    let batch = json!({"messages": [
        {"key": "a", "body": "larger than the whole queue"},
        {"key": "a", "body": 1},
        {"key": "b", "body": 2},
    ]});
    let request = Request::queue("POST", queue, "/messages").header("idempotency-key", "batch");
    let response = context.expect_ok(request.json(&batch), &[]).await?.body;
    context.record(Event::UnplannedSends { messages: 1 });
    let accepted = [0, 1, 2].map(|index| response["messages"][index]["id"].is_string());
    if accepted == [false, false, true] {
        Ok(())
    } else {
        Err(format!(
            "a batch whose first message is too large gave {response}"
        ))
    }
}
