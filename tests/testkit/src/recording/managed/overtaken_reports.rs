//! Reports the failure of an attempt while another worker begins the next one (ADR 0040).
//!
//! The later attempt succeeds, so the report must not turn the job into a failed job.

use serde_json::{Value, json};
use trellis_checker::history::managed::Event;

use super::{
    Environment,
    context::ScenarioContext,
    http::{Request, messages},
};

const JOBS: u64 = 3;

struct Tube<'a, P> {
    context: &'a ScenarioContext<P>,
    name: String,
}

/// The check runs in every fourth scenario.
pub(super) async fn run<P: Environment>(context: &ScenarioContext<P>) -> Result<(), String> {
    if context.number % 4 != 1 {
        return Ok(());
    }
    // At a lower level, `apply` cannot tell the attempts apart. The reports are sent anyway,
    // because nodes of both releases must apply them alike.
    let has_guarantee = context.shared.environment.is_at_highest_level();
    // The name must be valid in SQS, which deletes the queue and its messages with one request.
    let tube = Tube {
        context,
        name: context.name("overtaken").replace('.', "-"),
    };
    let settings = json!({"history_s": 3_600, "max_retries": null, "retry_delay_s": 0});
    context
        .expect_ok(Request::queue("PUT", &tube.name, "").json(&settings), &[])
        .await?;
    context.record(Event::UnplannedSends { messages: JOBS });
    for number in 0..JOBS {
        tube.fail_and_succeed(number).await?;
    }

    let failed = &context.get(&tube.name, "/stats").await?["totals"]["given_up"];
    let description = format!("all jobs of {} succeeded, but {failed} failed", tube.name);
    context.record(Event::HistoryRead {
        attempts: 0,
        gaps: Vec::new(),
        is_short: false,
        contradiction: (has_guarantee && *failed != 0).then_some(description),
    });
    context
        .send_retrying(&Request::sqs("DeleteQueue").json(&json!({"QueueUrl": tube.name})))
        .await;
    Ok(())
}

impl<P: Environment> Tube<'_, P> {
    async fn fail_and_succeed(&self, number: u64) -> Result<(), String> {
        let send = Request::queue("POST", &self.name, "/messages")
            .header("idempotency-key", &number.to_string())
            .json(&json!({"body": number}));
        self.context.expect_ok(send, &[]).await?;
        let first = loop {
            if let Some(message) = self.pull().await? {
                break message;
            }
        };
        let release = json!({"release": [{"lease_id": first["lease_id"]}]});
        self.post("/settle", release).await?;

        let (report, next) = tokio::join!(biased; self.report(&first), self.acknowledge_next());
        report.and(next)?;
        while self.context.get(&self.name, "/stats").await?["backlog"] != 0 {
            self.acknowledge_next().await?;
        }
        Ok(())
    }

    async fn report(&self, delivery: &Value) -> Result<(), String> {
        // A receipt handle names the attempt by the number that a pull shows, unlike `attempt`.
        let lease = delivery["lease_id"].as_str().unwrap_or_default();
        let id = delivery["id"].as_str().unwrap_or_default();
        let path = format!(
            "/messages/{id}/report?receipt_handle={}",
            lease.replace('.', "-")
        );
        let request = Request::queue("POST", &self.name, &path).json(&json!({"error": "declined"}));
        self.context.expect_ok(request, &["not_kept"]).await?;
        Ok(())
    }

    async fn acknowledge_next(&self) -> Result<(), String> {
        if let Some(message) = self.pull().await? {
            self.post("/settle", json!({"ack": [message["lease_id"]]}))
                .await?;
        }
        Ok(())
    }

    async fn pull(&self) -> Result<Option<Value>, String> {
        let pull = json!({"max": 1, "timeout_s": 2, "wait_s": 1});
        let pulled = self.post("/pull", pull).await?;
        Ok(messages(&pulled).first().cloned())
    }

    async fn post(&self, path: &str, body: Value) -> Result<Value, String> {
        let request = Request::queue("POST", &self.name, path).json(&body);
        Ok(self.context.expect_ok(request, &[]).await?.body)
    }
}
