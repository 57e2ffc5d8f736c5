//! Lets jobs fail as in a framework, and then retries them through two nodes at once (ADR 0040).
//!
//! A retry puts a copy of the failed job. Only jobs that still need a retry may be copied, and each
//! only once. Failed jobs are stored in the queue's history, so a missing copy is recorded as a gap
//! in that history.
//!
//! Successes overfill that history before the retry (ADR 0040). They must neither push out a failed
//! job, nor hide that one has been repaired.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::history::managed::Event;

use super::{
    Environment,
    context::ScenarioContext,
    http::{Request, messages},
};

/// The IDs that a framework such as Laravel would store in job bodies. `FAILING` lists the jobs
/// that the test fails, and `EXPECTED` those that must be in the queue after it retries them.
const FAILING: [&str; 6] = ["dismissed", "repaired", "waiting", "twice", "twice", "once"];
const EXPECTED: [&str; 3] = ["once", "twice", "waiting"];
/// Spreads the steps over time, so that faults fall between them.
const STEP_PAUSE: Duration = Duration::from_millis(300);
const HISTORY_BYTES: u64 = 65_536;
/// One success follows each failing job, and these fit into the history. `FLOOD_JOBS` do not.
const SUCCESS_BYTES: usize = 6_000;
const FLOOD_JOBS: usize = 12;

struct Tube<'a, P> {
    context: &'a ScenarioContext<P>,
    name: String,
}

/// Checks that retrying failed jobs through two nodes at once requeues each job at most once. The
/// check runs in every fourth scenario.
pub(super) async fn run<P: Environment>(context: &ScenarioContext<P>) -> Result<(), String> {
    if context.number % 4 != 2 {
        return Ok(());
    }
    // The name must be valid in SQS, because the check uses SQS to delete the queue and its
    // messages with one request.
    let tube = Tube {
        context,
        name: context.name("failed").replace('.', "-"),
    };
    let settings = json!({
        "history_s": 3_600,
        "history_bytes": HISTORY_BYTES,
        "failed_history_s": 604_800,
        "max_retries": null,
        "retry_delay_s": 0,
    });
    context
        .expect_ok(Request::queue("PUT", &tube.name, "").json(&settings), &[])
        .await?;
    context.record(Event::UnplannedSends {
        messages: 2 * FAILING.len() as u64,
    });

    let mut ids = Vec::new();
    for (step, uuid) in FAILING.iter().enumerate() {
        ids.push(tube.send(step, uuid).await?);
        tube.send_success(step).await?;
    }
    tube.work().await?;
    for id in ids.iter().chain(&ids[..2]) {
        tube.post(
            &format!("/messages/{id}/report"),
            json!({"error": "declined", "trace": "#0 pay"}),
        )
        .await?;
    }
    tube.send(ids.len(), "repaired").await?;
    tube.work().await?;
    for number in 0..FLOOD_JOBS {
        tube.send_success(ids.len() + number).await?;
    }
    tube.work().await?;
    // In the other scenarios, the failed jobs may move while they are resolved.
    if context.number % 8 == 2 {
        tube.wait_for_eviction().await?;
    }
    tube.send(ids.len() + 1, "waiting").await?;
    tube.post("/failed-jobs/dismiss", json!({"ids": [ids[0]]}))
        .await?;
    let (first, second) = tokio::join!(biased; tube.retry(), tube.retry());
    first.and(second)?;
    tube.wait_for_eviction().await?;
    tube.audit().await?;
    context
        .send_retrying(&Request::sqs("DeleteQueue").json(&json!({"QueueUrl": tube.name})))
        .await;
    Ok(())
}

impl<P: Environment> Tube<'_, P> {
    async fn post(&self, path: &str, body: Value) -> Result<Value, String> {
        sleep(STEP_PAUSE).await;
        let request = Request::queue("POST", &self.name, path).json(&body);
        Ok(self.context.expect_ok(request, &["not_kept"]).await?.body)
    }

    async fn send(&self, step: usize, uuid: &str) -> Result<String, String> {
        let mut body = json!({"displayName": "Charge", "uuid": uuid});
        let is_repair = step == FAILING.len();
        if is_repair && self.context.number % 8 == 2 {
            // History keeps only a prefix of this body, and must still recognize the job.
            body["values"] = "x".repeat(HISTORY_BYTES as usize / 2).into();
        }
        let request = Request::queue("POST", &self.name, "/messages")
            .header("idempotency-key", &step.to_string())
            .json(&json!({"body": body}));
        let sent = self.context.expect_ok(request, &[]).await?.body;
        Ok(sent["messages"][0]["id"]
            .as_str()
            .unwrap_or_default()
            .to_owned())
    }

    async fn send_success(&self, number: usize) -> Result<(), String> {
        self.context.record(Event::UnplannedSends { messages: 1 });
        let request = Request::queue("POST", &self.name, "/messages")
            .header("idempotency-key", &format!("success-{number}"))
            .json(&json!({"body": "x".repeat(SUCCESS_BYTES)}));
        self.context.expect_ok(request, &[]).await.map(drop)
    }

    /// Waits until the history is within its limit.
    async fn wait_for_eviction(&self) -> Result<(), String> {
        loop {
            let found = self.context.get(&self.name, "/search?state=dead").await?;
            match found["history"]["bytes"].as_u64() {
                Some(..=HISTORY_BYTES) => return Ok(()),
                Some(_) => sleep(STEP_PAUSE).await,
                None => return Err(format!("a search lacks the size of history: {found}")),
            }
        }
    }

    /// Acknowledges jobs until none is left.
    async fn work(&self) -> Result<(), String> {
        while self.context.get(&self.name, "/stats").await?["backlog"] != 0 {
            let pulled = self
                .post("/pull", json!({"max": FLOOD_JOBS, "timeout_s": 2}))
                .await?;
            let leases: Vec<_> = messages(&pulled)
                .iter()
                .map(|job| &job["lease_id"])
                .collect();
            self.post("/settle", json!({"ack": leases})).await?;
        }
        Ok(())
    }

    async fn retry(&self) -> Result<(), String> {
        while self
            .post("/failed-jobs/retry", json!({"all": true}))
            .await?["next"]
            .is_string()
        {}
        Ok(())
    }

    async fn audit(&self) -> Result<(), String> {
        let listed = self.context.get(&self.name, "/messages").await?;
        let mut queued: Vec<_> = messages(&listed)
            .iter()
            .filter_map(|job| job["body"]["uuid"].as_str())
            .collect();
        queued.sort_unstable();
        let stats = self.context.get(&self.name, "/stats").await?;
        let (given_up, unresolved) = (&stats["totals"]["given_up"], &stats["queue"]["failed_jobs"]);
        let expired = stats["queue"]["expired_failed_jobs"].as_u64().unwrap_or(0);
        let description = format!(
            "after a retry, {} has {queued:?}, and {unresolved} of {given_up} failed jobs are unresolved; {expired} have expired",
            self.name
        );
        let has_surplus = queued.windows(2).any(|pair| pair[0] == pair[1])
            || queued.iter().any(|uuid| !EXPECTED.contains(uuid))
            || given_up.as_u64() > Some(FAILING.len() as u64);
        let is_complete =
            queued == EXPECTED && *given_up == FAILING.len() && *unresolved == 0 && expired == 0;
        self.context.record(Event::HistoryRead {
            attempts: 0,
            gaps: (!is_complete)
                .then(|| description.clone())
                .into_iter()
                .collect(),
            is_short: false,
            contradiction: has_surplus.then_some(description),
        });
        Ok(())
    }
}
