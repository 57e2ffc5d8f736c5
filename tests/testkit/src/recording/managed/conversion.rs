//! Checks that only one of several concurrent requests creates a queue, and that a conversion never
//! changes an existing one (ADR 0042).

use serde_json::{Value, json};

use super::{Environment, context::ScenarioContext, http::Request};

/// Runs the check. `queue` must not exist.
pub(super) async fn run<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
) -> Result<(), String> {
    let convert = || context.expect_ok(Request::queue("POST", queue, "/convert"), &[]);
    let create = Request::queue("PUT", queue, "")
        .header("if-none-match", "*")
        .json(&json!({"max_retries": 7}));
    let create = context.expect_ok(create, &["conflict"]);
    let (first, created, second) = tokio::try_join!(biased; convert(), create, convert())?;
    let before = context.get(queue, "").await?;

    let retries = &before["settings"]["max_retries"];
    let conversions = [&first, &second]
        .iter()
        .filter(|response| response.body["converted"] == true)
        .count();
    let is_consistent = match (conversions, created.status) {
        (0, 200) => *retries == 7,
        (1, 409) => *retries == Value::Null,
        // The response of the request that succeeded was lost.
        (0, 409) => first.retried || created.retried || second.retried,
        _ => false,
    };
    if !is_consistent || before["managed"] != true {
        return Err(format!(
            "concurrent conversions gave {first:?}, {created:?} and {second:?}, and left {before}"
        ));
    }

    let repeated = convert().await?.body;
    let after = context.get(queue, "").await?;
    if repeated["converted"] != false || after["version"] != before["version"] {
        return Err(format!(
            "converting {before} gave {repeated}, and left {after}"
        ));
    }
    Ok(())
}
