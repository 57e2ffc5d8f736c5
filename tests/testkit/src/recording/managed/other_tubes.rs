//! Checks how a fair queue interacts with other tubes (ADR 0030).
//!
//! The fair queue's messages must keep their key when an operator tries to move them to a plain
//! tube. A worker that also watches a second queue must get them before a newer message of the
//! second queue.

use serde_json::{Value, json};
use trellis_checker::history::managed::Event;
use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::{self, Reply};

use super::{
    Environment,
    context::{REQUEST_TIMEOUT, ScenarioContext},
    http::Request,
};
use crate::recording::connection::Connection;

/// `{"ratio":NaN,"key":"shop"}` after a byte order mark.
const BODY_BASE64: &str = "77u/eyJyYXRpbyI6TmFOLCJrZXkiOiJzaG9wIn0=";

pub(super) fn settings() -> Value {
    json!({
        "max_retries": null,
        "retry_delay_s": 0,
        "per_key": {"fair": true},
        "from_body": {"key": ["/key"]},
    })
}

/// Checks that messages in `fair` keep their key after an attempted move to a plain tube, and are
/// delivered before a newer message in `other`. Both queues must be empty and have no other
/// clients, and `fair` must be configured with [`settings`].
pub(super) async fn run<P: Environment>(
    context: &ScenarioContext<P>,
    fair: &str,
    other: &str,
) -> Result<(), String> {
    context.record(Event::UnplannedSends { messages: 3 });
    let mut sent = Vec::new();
    for queue in [fair, fair, other] {
        let send = Request::queue("POST", queue, "/messages")
            .header("idempotency-key", &sent.len().to_string())
            .json(&json!({"body_base64": BODY_BASE64}));
        let response = context.expect_ok(send, &[]).await?.body;
        let id = response["messages"][0]["id"].as_str().unwrap_or_default();
        sent.push(id.to_owned());
    }

    // The plain tube exists only while the worker watches it. A fault can disconnect the worker, so
    // the move may also fail with `queue_not_found`.
    let plain = context.name("plain");
    let worker = watch(context, [fair, other, &plain]).await;
    let action = json!({"action": "move", "to": plain, "ids": [sent[0]]});
    let request = Request::queue("POST", fair, "/actions").json(&action);
    context
        .expect_ok(request, &["contradiction", "queue_not_found"])
        .await?;
    let message = context.get(fair, &format!("/messages/{}", sent[0])).await?;
    if message["key"] != "shop" {
        return Err(format!("a message lacks the key in its body: {message}"));
    }

    let received = match worker {
        Some(worker) => work::<P>(worker).await,
        None => Vec::new(),
    };
    if sent.starts_with(&received) {
        Ok(())
    } else {
        Err(format!(
            "a worker of two queues got {sent:?} as {received:?}"
        ))
    }
}

async fn watch<P: Environment>(
    context: &ScenarioContext<P>,
    tubes: [&str; 3],
) -> Option<Connection<P::Stream>> {
    let tubes = tubes.map(|name| TubeName::parse(name.as_bytes()).expect("a valid name"));
    let opening = Connection::open(&context.shared.environment, context.next_node());
    let mut worker = opening.await.ok()?;
    worker.watch(&tubes, REQUEST_TIMEOUT).await.ok()?;
    Some(worker)
}

/// Returns the IDs of the messages that the worker got. The worker stops at the first failed
/// request, because a message may then be reserved although no worker has received it.
async fn work<P: Environment>(mut worker: Connection<P::Stream>) -> Vec<String> {
    let reserve = || beanstalk::Request::ReserveWithTimeout(Seconds(0));
    let mut received = Vec::new();
    while let Ok(Reply::Reserved { job, .. }) = worker.request(reserve(), REQUEST_TIMEOUT).await {
        received.push(format!("msg_{job}"));
        let deleting = worker.request(beanstalk::Request::Delete(job), REQUEST_TIMEOUT);
        if !matches!(deleting.await, Ok(Reply::Deleted)) {
            break;
        }
    }
    received
}
