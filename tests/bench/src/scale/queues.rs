//! Requests on whole queues that several experiments share.

use anyhow::Context;
use serde_json::{Value, json};

use crate::api::Api;

/// Returns settings like those of `trellis tubes convert`, which include history.
pub(super) fn converted_settings() -> Value {
    json!({"max_retries": null, "retry_delay_s": 0, "exhausted": "bury", "history_s": 86_400})
}

/// Returns the token of a selection of all waiting jobs.
pub(super) fn select_all(api: &Api, queue: &str) -> anyhow::Result<String> {
    let response = api.call(
        "POST",
        &format!("queues/{queue}/selections"),
        r#"{"all":true}"#,
    )?;
    Ok(response["selection"]
        .as_str()
        .context("no selection")?
        .to_owned())
}

/// Deletes as many selected jobs as one request can, and returns the progress.
pub(super) fn delete_selected(api: &Api, queue: &str, selection: &str) -> anyhow::Result<Value> {
    let action = json!({"action": "delete", "selection": selection});
    api.call(
        "POST",
        &format!("queues/{queue}/actions"),
        &action.to_string(),
    )
}
