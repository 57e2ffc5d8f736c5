//! The most expensive form of each route of the HTTP API. No job contains the word `absent`, so a
//! scan that filters for it reads and decodes jobs until it reaches the server's limit.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::{Value, json};
use trellis_api::routes::{OperationId, ROUTES};

use super::caller::Caller;
use super::data::Data::{Backlog, Empty, Failed, Shared, SharedHistory, SplitBacklog};
use super::data::{failure_report, queue_settings, schedule, token};
use super::entry::{Entry, NoJobs, on};
use crate::scale::{payload, queues};
use crate::servers::api_address;

/// The number of large bodies that fit into one send request, and into one import request.
const SENT_BODIES: usize = 4;
const IMPORTED_BODIES: usize = 8;
/// How long a WebSocket worker waits for a batch, which other workers may have taken.
const BATCH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn entries() -> Vec<(String, Entry)> {
    ROUTES
        .iter()
        .map(|(id, _)| (format!("http:{id:?}"), entry(*id)))
        .collect()
}

fn entry(id: OperationId) -> Entry {
    use OperationId::*;

    match id {
        ListQueues => on(Shared, |c| c.get("queues?sort=oldest&range=7d")),
        ShowQueue => on(Shared, |c| c.get("queues/{queue}")),
        PutQueue => on(Backlog, |c| reindex(c, "PUT")),
        PatchQueue => on(Backlog, |c| reindex(c, "PATCH")),
        ConvertTube => on(Empty, |c| {
            c.send("POST", "queues/{queue}-converted-{index}/convert", "")?;
            c.send("DELETE", "queues/{queue}-converted-{index}", "")
        }),
        DeleteQueue => on(SplitBacklog, delete_queue),
        PreviewQueue => on(Shared, |c| {
            let change = json!({"settings": {"retention_s": 1, "history_s": 1}});
            c.send("POST", "queues/{queue}/preview", change)
        }),
        ImportMessages => on(Empty, |c| {
            let messages = vec![large_base64_message(); IMPORTED_BODIES];
            check_accepted(&c.post("queues/{queue}/import", json!({"messages": messages}))?)
        }),
        PauseQueue | ResumeQueue => on(Shared, |c| pause_and_resume(c, "queues/{queue}")),
        PutConsumer | DeleteConsumer => on(Empty, |c| {
            put_consumer(c)?;
            c.send("DELETE", "queues/{queue}/consumer", "")
        }),
        RotateSecret => on(Empty, |c| {
            put_consumer(c)?;
            c.send("POST", "queues/{queue}/consumer/rotate-secret", "")
        }),
        SendMessages => on(Empty, |c| send_large(c)),
        PutJob => on(Empty, |c| {
            c.send("POST", "queues/{queue}/put", large_base64_message())
        }),
        PullMessages => on(Backlog, |c| {
            let releases: Vec<_> = pull(c)?.iter().map(|id| json!({"lease_id": id})).collect();
            c.send(
                "POST",
                "queues/{queue}/settle",
                json!({"release": releases}),
            )
        }),
        SettleMessages => on(Backlog, |c| {
            c.send("POST", "queues/{queue}/settle", json!({"ack": pull(c)?}))
        }),
        ReportFailure => on(Failed, |c| {
            c.send(
                "POST",
                "queues/{queue}/messages/{id}/report",
                failure_report(),
            )
        }),
        ListMessages => on(Shared, |c| scan(c, "queues/{queue}/messages")),
        ShowMessage => on(Shared, |c| c.get("queues/{queue}/messages/{id}")),
        SearchMessages => on(Shared, |c| {
            let state = if c.toggle() { "state=finished&" } else { "" };
            c.get(&format!("queues/{{queue}}/search?{state}{}", scan_query(c)))
        }),
        ShowTimeline => on(SharedHistory, |c| c.get("messages/{id}")),
        ResendMessage => on(Failed, |c| {
            check_accepted(&c.post("queues/{queue}/messages/{id}/resend", "")?)
        }),
        ResendMessages => on(Failed, |c| {
            let ids: Vec<_> = c.own_jobs().take(25).map(|job| job.to_string()).collect();
            let response = c.post("queues/{queue}/resend", json!({ "ids": ids }))?;
            ensure!(
                response["messages"][0]["id"].is_string(),
                "refused: {response}"
            );
            Ok(())
        }),
        ResendMatches => on(Failed, |c| {
            let selection = json!({"all": true, "dry_run": true});
            c.post("queues/{queue}/finished/resend?state=done", selection)
                .map(drop)
        }),
        CopyMessage => on(Failed, |c| {
            c.send("POST", "queues/{queue}/messages/{id}/copy", "")
        }),
        RetryFailedJobs => on(Failed, |c| resolve(c, "queues/{queue}/failed-jobs/retry")),
        DismissFailedJobs => on(Failed, |c| resolve(c, "queues/{queue}/failed-jobs/dismiss")),
        ListFailureCauses => on(Shared, |c| c.get("queues/{queue}/failed-jobs/causes")),
        SupersedeFailedJob => on(Failed, |c| {
            c.send("POST", "queues/{queue}/messages/{id}/supersede", "")
        }),
        ListDeadLetters => on(Shared, |c| scan(c, "queues/{queue}/dead-letters")),
        ListCauses => on(Shared, |c| {
            let state = if c.toggle() { "ready" } else { "dead" };
            c.get(&format!("queues/{{queue}}/causes?state={state}"))
        }),
        ListNames => on(Shared, |c| c.get("queues/{queue}/names")),
        SelectMessages => on(Shared, |c| {
            let field = if c.toggle() { "name" } else { "text" };
            c.send(
                "POST",
                "queues/{queue}/selections",
                json!({"filter": {field: "absent"}}),
            )
        }),
        ActOnMessages => on(Backlog, |c| {
            let selection = queues::select_all(&c.api, c.queue().as_str())?;
            check_progress(&queues::delete_selected(
                &c.api,
                c.queue().as_str(),
                &selection,
            )?)
        }),
        ShowStats => on(Shared, |c| c.get("queues/{queue}/stats")),
        ShowHistory => on(Shared, |c| c.get("queues/{queue}/observability?range=7d")),
        ListKeys => on(Shared, |c| c.get("queues/{queue}/keys?sort=backlog")),
        ListInFlight => on(Shared, |c| c.get("in-flight")),
        ListWorkers => on(Shared, |c| c.get("workers?limit=1000")),
        ListSchedules => on(Shared, |c| c.get("schedules")),
        CountSchedules => on(Shared, |c| c.get("queues/{queue}/schedules")),
        ShowSchedule => on(Shared, |c| c.get("schedules/idle-{index}")),
        PutSchedule | DeleteSchedule => on(Empty, |c| with_schedule(c, || Ok(()))),
        PauseSchedule | ResumeSchedule => {
            on(Shared, |c| pause_and_resume(c, "schedules/idle-{index}"))
        }
        RunSchedule => on(Empty, |c| {
            with_schedule(c, || c.send("POST", "schedules/{queue}/run", ""))
        }),
        ShowOutgoing => on(Shared, |c| c.get("outgoing")),
        PauseOutgoing | ResumeOutgoing => on(Shared, |c| pause_and_resume(c, "outgoing")),
        ListTokens => on(Shared, |c| c.get("tokens")),
        CreateToken | DeleteToken => on(Shared, |c| {
            let created = c.post("tokens", token(&format!("caller-{}", c.index)))?;
            let id = created["id"].as_str().context("a token has no ID")?;
            c.send("DELETE", &format!("tokens/{id}"), "")
        }),
        ShowUsage => on(Shared, |c| c.get("usage?days=35")),
        ShowCluster => on(Shared, |c| c.get("cluster")),
        Work => on(Backlog, work),
    }
}

/// Returns one of three queries in turn: two filters and a full page. Each is expensive in a
/// different way.
fn scan_query(caller: &Caller) -> &'static str {
    let queries = ["name=absent", "text=absent", "limit=100"];
    queries[(caller.index + caller.round) % queries.len()]
}

fn scan(caller: &Caller, path: &str) -> anyhow::Result<()> {
    caller.get(&format!("{path}?{}", scan_query(caller)))
}

/// Toggles fair and ordered delivery, which makes the server reindex every message key in the
/// queue. The request may fail if another client changes the settings at the same time.
fn reindex(caller: &Caller, method: &str) -> anyhow::Result<()> {
    let mut settings = queue_settings();
    settings["per_key"] = json!({"fair": caller.toggle(), "ordered": caller.toggle()});
    caller.send(method, "queues/{queue}", settings)
}

fn delete_queue(caller: &mut Caller) -> anyhow::Result<()> {
    refill(caller)?;
    let selection = queues::select_all(&caller.api, caller.queue().as_str())?;
    caller.send(
        "DELETE",
        &format!("queues/{{queue}}?selection={selection}"),
        "",
    )
}

/// Recreates the caller's queue with some jobs, so that it can be deleted again. In the first
/// round, the queue from the test's setup still exists, so this does nothing.
pub(super) fn refill(caller: &Caller) -> anyhow::Result<()> {
    if caller.round > 0 {
        caller.send("PUT", "queues/{queue}", queue_settings())?;
        send_large(caller)?;
    }
    Ok(())
}

fn send_large(caller: &Caller) -> anyhow::Result<()> {
    let messages = vec![format!(r#"{{"body":{}}}"#, payload::large()); SENT_BODIES].join(",");
    check_accepted(&caller.post(
        "queues/{queue}/messages",
        format!(r#"{{"messages":[{messages}]}}"#),
    )?)
}

fn large_base64_message() -> Value {
    json!({"body_base64": BASE64_STANDARD.encode(payload::large())})
}

fn check_accepted(response: &Value) -> anyhow::Result<()> {
    ensure!(response["refused"] == 0, "refused: {response}");
    Ok(())
}

fn check_progress(response: &Value) -> anyhow::Result<()> {
    ensure!(response["done"].as_u64() > Some(0), NoJobs);
    Ok(())
}

/// Sends a request to `path` that selects every failed job, with a filter that must read each body.
fn resolve(caller: &Caller, path: &str) -> anyhow::Result<()> {
    check_progress(&caller.post(path, json!({"filter": {"text": r"App\Jobs"}}))?)
}

fn pause_and_resume(caller: &Caller, path: &str) -> anyhow::Result<()> {
    caller.send("POST", &format!("{path}/pause"), "")?;
    caller.send("POST", &format!("{path}/resume"), "")
}

/// Sets a webhook that names the node itself. It is never called, because the queue is empty.
fn put_consumer(caller: &Caller) -> anyhow::Result<()> {
    let address = api_address(&caller.node)?;
    let consumer = json!({
        "kind": "url",
        "url": format!("https://{address}/"),
        "headers": {"x-padding": "x".repeat(4_000)},
    });
    caller.send("PUT", "queues/{queue}/consumer", consumer)
}

fn with_schedule(
    caller: &Caller,
    action: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    caller.send(
        "PUT",
        "schedules/{queue}",
        schedule(caller.queue().as_str()),
    )?;
    let result = action();
    caller.send("DELETE", "schedules/{queue}", "").and(result)
}

/// A batch of deliveries. The bodies are omitted, because parsing them would take CPU time from the
/// nodes.
#[derive(Deserialize)]
struct Batch {
    messages: Vec<Delivery>,
}

#[derive(Deserialize)]
struct Delivery {
    lease_id: String,
}

/// Returns the leases of a full batch.
fn pull(caller: &Caller) -> anyhow::Result<Vec<String>> {
    let batch: Batch =
        serde_json::from_str(&caller.fetch("POST", "queues/{queue}/pull", r#"{"max":100}"#)?)?;
    ensure!(!batch.messages.is_empty(), NoJobs);
    Ok(batch
        .messages
        .into_iter()
        .map(|message| message.lease_id)
        .collect())
}

/// Receives a full batch and disconnects, so that the node must also take the batch back.
fn work(caller: &mut Caller) -> anyhow::Result<()> {
    let address = api_address(&caller.node)?;
    let stream = TcpStream::connect(&address)?;
    stream.set_read_timeout(Some(BATCH_TIMEOUT))?;
    let (mut socket, _) = tungstenite::client(format!("ws://{address}/v1/work"), stream)?;
    let subscription =
        json!({"queue": caller.queue().as_str(), "max_batch_size": 100, "max_batch_wait_ms": 0});
    socket.send(subscription.to_string().into())?;
    let mut frame = socket.read()?;
    let start = Instant::now();
    while frame.is_ping() {
        ensure!(start.elapsed() < BATCH_TIMEOUT, NoJobs);
        frame = socket.read()?;
    }
    let text = frame.into_text()?;
    let batch: Batch = serde_json::from_str(&text)
        .with_context(|| format!("not a batch: {:.200}", text.as_str()))?;
    ensure!(!batch.messages.is_empty(), NoJobs);
    Ok(())
}
