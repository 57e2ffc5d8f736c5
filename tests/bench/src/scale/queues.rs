//! Helpers, used by several experiments, that configure a queue or delete its jobs in bulk.

use anyhow::Context;
use serde_json::{Value, json};

use crate::api::Api;

/// Returns settings like those of `trellis tubes convert`, which include history.
pub(super) fn converted_settings() -> Value {
    json!({"max_retries": null, "retry_delay_s": 0, "exhausted": "bury", "history_s": 86_400})
}

/// Selects all waiting jobs of `queue` for a bulk action, and returns the token that identifies the
/// selection.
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
