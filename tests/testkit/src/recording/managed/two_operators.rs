//! Lets two operators retry and dismiss the same failed jobs at once, and then records what has
//! become of each job (ADR 0040).

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::history::managed::{Event, FailedJob};

use super::{
    Environment,
    context::ScenarioContext,
    http::{Request, messages},
};

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Nothing,
    Retry,
    Dismiss,
}

/// What each operator does with each job.
const PLAN: [[Action; 2]; 8] = [
    [Action::Nothing, Action::Nothing],
    [Action::Retry, Action::Retry],
    [Action::Retry, Action::Dismiss],
    [Action::Dismiss, Action::Dismiss],
    [Action::Dismiss, Action::Retry],
    [Action::Retry, Action::Retry],
    [Action::Retry, Action::Nothing],
    [Action::Nothing, Action::Nothing],
];
/// Spreads the steps over time, so that faults fall between them.
const STEP_PAUSE: Duration = Duration::from_millis(400);

struct Tube<'a, P> {
    context: &'a ScenarioContext<P>,
    name: String,
}

/// The check runs in every second scenario.
pub(super) async fn run<P: Environment>(context: &ScenarioContext<P>) -> Result<(), String> {
    if !context.number.is_multiple_of(2) {
        return Ok(());
    }
    let is_atomic = context.shared.environment.is_at_highest_level();
    // The name must be valid in SQS, which deletes the queue and its messages with one request.
    let tube = Tube {
        context,
        name: context.name("operators").replace('.', "-"),
    };
    // With a short history, the jobs move to retained segments, which the resolved ones leave.
    let history_s = if context.number.is_multiple_of(4) {
        2
    } else {
        3_600
    };
    let settings = json!({"history_s": history_s, "max_retries": null, "retry_delay_s": 0});
    context
        .expect_ok(Request::queue("PUT", &tube.name, "").json(&settings), &[])
        .await?;
    context.record(Event::UnplannedSends {
        messages: 2 * PLAN.len() as u64,
    });

    let mut failed = Vec::new();
    for number in 0..PLAN.len() {
        failed.extend(tube.fail_job(number).await?.map(|id| (number, id)));
    }
    let mut jobs = Vec::new();
    for (number, id) in &failed {
        let [one, other] = PLAN[*number];
        sleep(STEP_PAUSE).await;
        let (first, second) = tokio::join!(biased; tube.act(one, id), tube.act(other, id));
        jobs.push(FailedJob {
            id: id.clone(),
            was_retried: PLAN[*number].contains(&Action::Retry),
            was_dismissed: PLAN[*number].contains(&Action::Dismiss),
            dismissals: first? + second?,
            ..FailedJob::default()
        });
    }
    let queued = context.get(&tube.name, "/messages").await?;
    let unresolved = context
        .get(&tube.name, "/search?state=failed&unresolved=true")
        .await?;
    for ((number, _), job) in failed.iter().zip(&mut jobs) {
        let count = |list| {
            let is_job = |message: &&Value| message["body"]["number"] == *number;
            messages(list).iter().filter(is_job).count() as u64
        };
        job.copies = count(&queued);
        job.is_unresolved = count(&unresolved) > 0;
    }
    context.record(Event::FailedJobsAudited { jobs, is_atomic });
    context
        .send_retrying(&Request::sqs("DeleteQueue").json(&json!({"QueueUrl": tube.name})))
        .await;
    Ok(())
}

impl<P: Environment> Tube<'_, P> {
    /// Runs a job and reports its failure after its deletion, as Laravel does. Returns its ID if
    /// the cluster has acknowledged that report.
    async fn fail_job(&self, number: usize) -> Result<Option<String>, String> {
        sleep(STEP_PAUSE).await;
        let send = Request::queue("POST", &self.name, "/messages")
            .header("idempotency-key", &number.to_string())
            .json(&json!({"body": {"number": number}}));
        let sent = self.context.expect_ok(send, &[]).await?.body;
        let id = sent["messages"][0]["id"].as_str().unwrap_or_default();
        while self.context.get(&self.name, "/stats").await?["backlog"] != 0 {
            let pulled = self.post("/pull", json!({"timeout_s": 2})).await?;
            match messages(&pulled).first() {
                Some(job) => drop(
                    self.post("/settle", json!({"ack": [job["lease_id"]]}))
                        .await?,
                ),
                None => sleep(STEP_PAUSE).await,
            }
        }
        let report = Request::queue("POST", &self.name, &format!("/messages/{id}/report"))
            .json(&json!({"error": "declined"}));
        let response = self.context.expect_ok(report, &["not_kept"]).await?;
        Ok((response.status == 204).then(|| id.to_owned()))
    }

    /// Returns the number of jobs that the response claims to have dismissed.
    async fn act(&self, action: Action, id: &str) -> Result<u64, String> {
        match action {
            Action::Nothing => Ok(0),
            Action::Retry => {
                let selection = json!({"ids": [id], "force": true});
                self.post("/failed-jobs/retry", selection).await.map(|_| 0)
            }
            Action::Dismiss => {
                let response = self
                    .post("/failed-jobs/dismiss", json!({"ids": [id]}))
                    .await?;
                Ok(response["done"].as_u64().unwrap_or(0))
            }
        }
    }

    async fn post(&self, path: &str, body: Value) -> Result<Value, String> {
        let request = Request::queue("POST", &self.name, path).json(&body);
        Ok(self.context.expect_ok(request, &[]).await?.body)
    }
}
