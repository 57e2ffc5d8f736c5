//! Changes the URL and the body of a schedule together, and records where each run arrives.
//!
//! Such a change takes several log entries. Each is requested only once, so that the cluster has to
//! complete or ignore one that a fault interrupts.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use serde_json::json;
use tokio::{task::JoinSet, time::sleep};
use trellis_checker::history::managed::Event;
use trellis_types::SCHEDULE_QUEUE_PREFIX;

use super::{
    Endpoint, Environment, Responder,
    context::ScenarioContext,
    http::{Request, number},
};

const CHANGES: u32 = 24;
/// The number of changes between two runs. A run also follows every unacknowledged change.
const CHANGES_PER_RUN: u32 = 6;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maps a message ID to the body and the URL of its first delivery. Both are given as the number of
/// the change that set them.
type Deliveries = Arc<Mutex<BTreeMap<String, (Option<u32>, u32)>>>;

struct Schedule<'a, P> {
    context: &'a ScenarioContext<P>,
    path: String,
    /// The schedule's own queue, encoded for a path.
    queue: String,
    urls: Vec<String>,
    deliveries: Deliveries,
    /// The receiver tasks, one per change. Dropping the set cancels them.
    receivers: JoinSet<()>,
}

pub(super) async fn run<P: Environment>(context: &ScenarioContext<P>) -> Result<(), String> {
    if context.number % 4 != 1 {
        return Ok(());
    }
    let name = context.name("url");
    let mut schedule = Schedule {
        context,
        path: format!("schedules/{name}"),
        queue: format!("{SCHEDULE_QUEUE_PREFIX}{name}").replace('/', "%2F"),
        urls: Vec::new(),
        deliveries: Deliveries::default(),
        receivers: JoinSet::new(),
    };
    let create = schedule.prepare_change(0)?.header("if-none-match", "*");
    context.expect_ok(create, &["conflict"]).await?;
    for change in 1..=CHANGES {
        let response = context.send_once(&schedule.prepare_change(change)?).await;
        let acknowledged = response.is_some_and(|response| response.status < 300);
        context.record(Event::UrlChanged {
            change,
            acknowledged,
        });
        if !acknowledged && change.is_multiple_of(2) {
            schedule.wait_for_url().await?;
        }
        if !acknowledged || change.is_multiple_of(CHANGES_PER_RUN) {
            schedule.run(change).await?;
        }
        sleep(POLL_INTERVAL).await;
    }
    schedule.delete().await
}

impl<P: Environment> Schedule<'_, P> {
    /// Starts a receiver with a new URL for `change`, and returns the request that sets this URL
    /// and the matching body.
    fn prepare_change(&mut self, change: u32) -> Result<Request, String> {
        let deliveries = self.deliveries.clone();
        let handler: Responder = Arc::new(move |webhook| {
            let body = serde_json::from_slice(&webhook.body).ok();
            let mut deliveries = deliveries.lock().unwrap_or_else(PoisonError::into_inner);
            let id = webhook.message_id().to_owned();
            deliveries.entry(id).or_insert((body, change));
            Box::pin(async { (200, None) })
        });
        let Endpoint { url, serve } = (self.context.shared.environment.endpoint(handler))
            .map_err(|error| format!("cannot start a webhook receiver: {error}"))?;
        self.receivers.spawn(serve);
        let payload = json!({"cron": "@yearly", "paused": true, "url": url, "body": change});
        self.urls.push(url);
        Ok(Request::new("PUT", &self.path).json(&payload))
    }

    /// Returns the number of the change whose body the schedule currently has.
    async fn stored_change(&self) -> Result<u32, String> {
        let request = Request::new("GET", &self.path);
        let schedule = self.context.expect_ok(request, &[]).await?.body;
        number(&schedule["body"]).ok_or_else(|| format!("a schedule has a wrong body: {schedule}"))
    }

    /// Waits until the URL of the schedule's queue matches the stored body. The scheduler must
    /// complete an interrupted change without a further request.
    async fn wait_for_url(&self) -> Result<(), String> {
        loop {
            let expected = self.urls.get(self.stored_change().await? as usize);
            let queue = self.context.get(&self.queue, "").await?;
            if expected.is_some_and(|url| queue["consumer"]["url"] == *url) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn run(&self, change: u32) -> Result<(), String> {
        let request = Request::new("POST", &format!("{}/run", self.path))
            .header("idempotency-key", &format!("run-{change}"));
        self.context.record(Event::UnplannedSends { messages: 1 });
        let run = self.context.expect_ok(request, &[]).await?.body;
        let id = (run["id"].as_str()).ok_or_else(|| format!("a run sent no message: {run}"))?;
        let delivery = || {
            let deliveries = self.deliveries.lock();
            let deliveries = deliveries.unwrap_or_else(PoisonError::into_inner);
            deliveries.get(id).copied()
        };
        let (body, url) = loop {
            match delivery() {
                Some(delivery) => break delivery,
                None => sleep(POLL_INTERVAL).await,
            }
        };
        let body = body.ok_or_else(|| format!("message {id} of a schedule has a wrong body"))?;
        let stored = self.stored_change().await?;
        self.context.record(Event::UrlRun { body, url, stored });
        Ok(())
    }

    async fn delete(self) -> Result<(), String> {
        // A delivery may be repeated until it is settled, so the receivers are needed until then.
        while self.context.get(&self.queue, "/stats").await?["backlog"] != 0 {
            sleep(POLL_INTERVAL).await;
        }
        let request = Request::new("DELETE", &self.path);
        let codes = ["schedule_not_found", "conflict"];
        self.context.expect_ok(request, &codes).await.map(drop)
    }
}
