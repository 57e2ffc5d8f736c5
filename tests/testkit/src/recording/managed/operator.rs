//! Drives one scenario: creates its queues, operates on them, audits them and deletes them.
//!
//! A request that timed out may still arrive later. Where the API allows it, requests are therefore
//! conditional or name a selection, so that a late duplicate changes nothing.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::{task::JoinSet, time::sleep};
use trellis_checker::{
    history::managed::{Counters, Event},
    workload::scenario::{Consumer, Exhausted, LONG_TIMEOUT_S, Operation, TIMEOUT_S},
};

use super::{
    Environment, burial, callers,
    context::ScenarioContext,
    conversion, delays, history,
    http::{Request, Response, messages, number},
    keys, limits, other_tubes, producer, receiver, reindexing, workers,
};

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How long consumers get to produce dead letters before a redrive.
const REDRIVE_DELAY: Duration = Duration::from_millis(1_500);
/// The number of batches of 100 delayed messages that are added to a queue so that its deletion
/// takes several log entries.
const BALLAST_BATCHES: usize = 3;

struct Operator<'a, P> {
    context: &'a Arc<ScenarioContext<P>>,
    queue: &'a str,
    /// Workers and receivers, cancelled when the scenario ends.
    tasks: JoinSet<()>,
    /// The queues other than the main one that are deleted at the end of the scenario.
    auxiliary_queues: Vec<String>,
    /// The latest request that set a webhook consumer was retried. A late duplicate of it could
    /// undo a replacement of the consumer.
    consumer_request_retried: bool,
}

/// Runs the scenario. An error describes a response that the API does not allow, or a webhook
/// receiver that could not start.
pub(super) async fn run<P: Environment>(context: &Arc<ScenarioContext<P>>) -> Result<(), String> {
    let scenario = &context.scenario;
    let mut operator = Operator {
        context,
        queue: &scenario.queue,
        tasks: JoinSet::new(),
        auxiliary_queues: Vec::new(),
        consumer_request_retried: false,
    };
    if context.number % 4 == 3 {
        operator.check_caller_isolation().await?;
    }
    if context.number % 8 == 2 {
        operator.check_partial_refusal().await?;
    }
    if context.number % 8 == 5 {
        operator.check_reindexing().await?;
    }
    if context.number % 8 == 1 {
        tokio::try_join!(biased; operator.check_keys(), operator.check_delays())?;
    }
    if context.number % 8 == 4 {
        operator.check_other_tubes().await?;
    }
    if context.number % 4 == 2 {
        let queue = context.name("converted");
        conversion::run(context, &queue).await?;
        operator.delete(&queue).await?;
    }
    if context.number.is_multiple_of(4) {
        operator.check_burial().await?;
    }
    operator.create_queues().await?;
    if !scenario.backlog {
        operator.start_consumers(&scenario.consumers).await?;
    }
    let count = scenario.messages.len();
    producer::send(context, 0..count / 2).await?;
    if let Some(operation) = scenario.operation {
        operator.operate(operation).await?;
    }
    if scenario.operation != Some(Operation::Delete) {
        producer::send(context, count / 2..count).await?;
        if scenario.backlog {
            operator.start_consumers(&scenario.consumers).await?;
        }
        if operator.wait_until_idle().await? {
            operator.audit().await?;
            if context.history_s().is_some() {
                history::compare(context).await?;
            }
        }
        operator.delete(&scenario.queue).await?;
    }
    operator.tasks.abort_all();
    for queue in &operator.auxiliary_queues {
        operator.delete(queue).await?;
    }
    Ok(())
}

impl<P: Environment> Operator<'_, P> {
    async fn create(&self, queue: &str, settings: &Value) -> Result<(), String> {
        let request = Request::queue("PUT", queue, "").header("if-none-match", "*");
        let mut settings = settings.clone();
        if let Some(seconds) = self.context.history_s() {
            settings["history_s"] = seconds.into();
        }
        self.context
            .expect_ok(request.json(&settings), &["conflict"])
            .await
            .map(drop)
    }

    async fn create_auxiliary(&mut self, suffix: &str, settings: &Value) -> Result<String, String> {
        let queue = self.context.name(suffix);
        self.create(&queue, settings).await?;
        self.auxiliary_queues.push(queue.clone());
        Ok(queue)
    }

    async fn check_caller_isolation(&self) -> Result<(), String> {
        let queue = self.context.name("shared");
        let dead_letter_queue = self.context.name("shared-dead");
        self.create(&dead_letter_queue, &json!({"exhausted": "bury"}))
            .await?;
        self.create(&queue, &json!({"dead_letter_queue": dead_letter_queue}))
            .await?;
        callers::run(self.context, &queue, &dead_letter_queue).await?;
        self.delete(&queue).await?;
        self.delete(&dead_letter_queue).await
    }

    async fn check_partial_refusal(&self) -> Result<(), String> {
        let queue = self.context.name("small");
        self.create(&queue, &limits::settings()).await?;
        limits::run(self.context, &queue).await?;
        self.delete(&queue).await
    }

    async fn check_reindexing(&self) -> Result<(), String> {
        let queue = self.context.name("changing");
        self.create(&queue, &reindexing::settings()).await?;
        reindexing::run(self.context, &queue).await?;
        self.delete(&queue).await
    }

    async fn check_keys(&self) -> Result<(), String> {
        let queue = self.context.name("keys");
        self.create(&queue, &keys::settings()).await?;
        keys::run(self.context, &queue).await?;
        self.delete(&queue).await
    }

    async fn check_delays(&self) -> Result<(), String> {
        let queue = self.context.name("delays");
        self.create(&queue, &delays::settings()).await?;
        delays::run(self.context, &queue).await?;
        self.delete(&queue).await
    }

    async fn check_burial(&mut self) -> Result<(), String> {
        let from = self.create_auxiliary("buries", &burial::settings()).await?;
        let to = self.create_auxiliary("receives", &json!({})).await?;
        burial::run(self.context, &from, &to).await
    }

    async fn check_other_tubes(&mut self) -> Result<(), String> {
        let fair = self
            .create_auxiliary("fair", &other_tubes::settings())
            .await?;
        let other = self.create_auxiliary("other", &json!({})).await?;
        other_tubes::run(self.context, &fair, &other).await
    }

    async fn create_queues(&mut self) -> Result<(), String> {
        let scenario = &self.context.scenario;
        let per_key = json!({"ordered": scenario.ordered, "fair": scenario.fair});
        let mut settings = json!({
            "max_retries": scenario.max_retries,
            "retry_delay_s": scenario.retry_delay_s,
            "processing_timeout_s": TIMEOUT_S,
            "retention_s": scenario.retention_s,
            "concurrency": scenario.concurrency,
            "per_key": per_key,
        });
        match scenario.exhausted {
            Exhausted::Drop => settings["exhausted"] = "drop".into(),
            // This is the default.
            Exhausted::Bury => {}
            Exhausted::DeadLetter => {
                settings["dead_letter_queue"] =
                    self.create_auxiliary("dead", &json!({})).await?.into()
            }
        }
        if scenario.operation == Some(Operation::Move) {
            let source =
                json!({"retry_delay_s": 1, "processing_timeout_s": TIMEOUT_S, "per_key": per_key});
            self.create_auxiliary("source", &source).await?;
        }
        self.create(self.queue, &settings).await
    }

    async fn start_consumers(&mut self, consumers: &[Consumer]) -> Result<(), String> {
        for (worker, &consumer) in consumers.iter().enumerate() {
            if !consumer.is_webhook() {
                self.tasks
                    .spawn(workers::run_worker(self.context.clone(), consumer, worker));
                continue;
            }
            let url = receiver::start(self.context, consumer, &mut self.tasks);
            let url = url.map_err(|error| format!("cannot start a webhook receiver: {error}"))?;
            let mut payload = json!({"kind": "url", "url": url});
            if self.context.scenario.no_grace {
                payload["outage_grace_s"] = 0.into();
            }
            if let Some((custom, prefix)) = receiver::options(self.context) {
                if consumer == Consumer::OtherWebhook
                    && self.context.scenario.consumers == [Consumer::Webhook]
                {
                    self.check_origin_is_kept(&payload).await?;
                }
                payload["headers"] = json!({"X-Queue": custom});
                payload["id_prefix"] = prefix.into();
            }
            let request = Request::queue("PUT", self.queue, "/consumer").json(&payload);
            self.consumer_request_retried = self.context.expect_ok(request, &[]).await?.retried;
            if self.context.scenario.operation.is_none() {
                self.context
                    .expect_same_twice(
                        Request::queue("POST", self.queue, "/consumer/rotate-secret"),
                        "secret",
                    )
                    .await?;
            }
        }
        Ok(())
    }

    /// Checks that a webhook with custom headers refuses `payload`, which has another origin and
    /// no headers.
    async fn check_origin_is_kept(&self, payload: &serde_json::Value) -> Result<(), String> {
        let request = Request::queue("PUT", self.queue, "/consumer").json(payload);
        let response = self.context.expect_ok(request, &["contradiction"]).await?;
        if response.status < 300 {
            return Err("custom headers followed a webhook to another origin".to_owned());
        }
        Ok(())
    }

    async fn operate(&mut self, operation: Operation) -> Result<(), String> {
        let (context, queue) = (self.context, self.queue);
        let mut from = context.shared.now();
        let mut moved = Vec::new();
        match operation {
            Operation::Move => moved = self.move_source().await?,
            Operation::Redrive => {
                sleep(REDRIVE_DELAY).await;
                if context.scenario.exhausted == Exhausted::DeadLetter {
                    let dead_letter_queue = context.name("dead");
                    moved = self.list(&dead_letter_queue, &["ready"]).await?;
                    from = context.shared.now();
                    self.run_action(&dead_letter_queue, json!({"action": "redrive"}), &[])
                        .await?;
                } else {
                    self.run_action(queue, json!({"action": "retry"}), &[])
                        .await?;
                }
            }
            Operation::Purge => drop(
                self.run_action(queue, json!({"action": "delete"}), &[])
                    .await?,
            ),
            Operation::Delete => {
                let ballast = json!({"messages": vec![json!({"body": 0, "delay_s": 43_200}); 100]});
                // Only every third scenario adds these messages, because each ID costs a request
                // when a node's final state is read.
                let batches = if context.number.is_multiple_of(3) {
                    BALLAST_BATCHES
                } else {
                    0
                };
                for batch in 0..batches {
                    let request = Request::queue("POST", queue, "/messages").json(&ballast);
                    context
                        .expect_ok(
                            request.header("idempotency-key", &format!("ballast-{batch}")),
                            &[],
                        )
                        .await?;
                }
                context.record(Event::UnplannedSends {
                    messages: 100 * batches as u64,
                });
                self.delete(queue).await?;
            }
            Operation::Settings => {
                let settings = json!({
                    "processing_timeout_s": LONG_TIMEOUT_S,
                    "max_retries": context.scenario.max_retries + 1,
                    "per_key": {"fair": !context.scenario.fair},
                });
                context
                    .expect_ok(Request::queue("PATCH", queue, "").json(&settings), &[])
                    .await?;
            }
            Operation::Replace(_) if self.consumer_request_retried => return Ok(()),
            Operation::Replace(consumer) => {
                if !consumer.is_webhook() {
                    context
                        .expect_ok(Request::queue("DELETE", queue, "/consumer"), &[])
                        .await?;
                }
                self.start_consumers(&[consumer]).await?;
                context.consumers_replaced.store(true, Ordering::Relaxed);
            }
        }
        context.record(Event::Operated { from, moved });
        Ok(())
    }

    /// Moves all messages of the source queue into the main queue. Returns them with their attempt
    /// counts if it is certain that one action moved them all, and otherwise an empty list.
    async fn move_source(&mut self) -> Result<Vec<(usize, u32)>, String> {
        let context = self.context;
        let source = context.name("source");
        let (allowed, settings) = match context.number % 3 {
            0 => (0, json!({"closed": true})),
            1 => (0, json!({"max_bytes": 1})),
            _ => (1, json!({"max_messages": 1})),
        };
        let mut certain = true;
        if context.number % 4 < 2 {
            let full = self.create_auxiliary("full", &settings).await?;
            let action = json!({"action": "move", "to": full});
            certain = !self
                .run_action(&source, action, &["queue_full", "queue_closed"])
                .await?
                .retried;
            context.record(Event::Limited {
                allowed,
                found: self.counters(&full).await?.0.backlog,
            });
        }
        // The first message is in backoff during the move.
        let pulled = context
            .send_once(&Request::queue("POST", &source, "/pull"))
            .await;
        if let Some(message) = pulled
            .as_ref()
            .and_then(|pulled| messages(&pulled.body).first())
        {
            let payload = json!({"fail": [{"lease_id": message["lease_id"]}]});
            context
                .expect_ok(
                    Request::queue("POST", &source, "/settle").json(&payload),
                    &[],
                )
                .await?;
        }
        certain &= pulled.is_some();
        let listed = self.list(&source, &["delayed", "ready"]).await?;
        loop {
            self.run_action(&source, json!({"action": "move", "to": self.queue}), &[])
                .await?;
            let remaining = self.counters(&source).await?.0.backlog;
            if remaining == 0 {
                return Ok(if certain { listed } else { Vec::new() });
            }
            if certain {
                return Err(format!("a completed move left {remaining} messages behind"));
            }
            certain = false;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn select(&self, queue: &str, payload: &Value) -> Result<String, String> {
        let request = Request::queue("POST", queue, "/selections").json(payload);
        let response = self
            .context
            .expect_ok(request, &["queue_not_found"])
            .await?;
        let mut sample = response.body["sample"].as_array().into_iter().flatten();
        let lacks_body =
            |message: &&Value| message["body"].is_null() && message["body_base64"].is_null();
        if let Some(message) = sample.find(lacks_body) {
            return Err(format!(
                "a selection shows a message without its body: {message}"
            ));
        }
        Ok(response.body["selection"]
            .as_str()
            .unwrap_or_default()
            .to_owned())
    }

    async fn run_action(
        &self,
        queue: &str,
        mut action: Value,
        allowed_codes: &[&str],
    ) -> Result<Response, String> {
        let filter = if action["action"] == "retry" {
            json!({"all": true, "state": "dead"})
        } else {
            json!({"all": true})
        };
        action["selection"] = self.select(queue, &filter).await?.into();
        self.context
            .expect_ok(
                Request::queue("POST", queue, "/actions").json(&action),
                allowed_codes,
            )
            .await
    }

    /// Lists the queue's messages in `states`, each as its index in the scenario and its attempt
    /// count.
    async fn list(&self, queue: &str, states: &[&str]) -> Result<Vec<(usize, u32)>, String> {
        let mut found = Vec::new();
        for state in states {
            let mut cursor = String::new();
            loop {
                let page = self
                    .context
                    .get(queue, &format!("/messages?state={state}{cursor}"))
                    .await?;
                found.extend(messages(&page).iter().filter_map(|message| {
                    self.context
                        .scenario
                        .message_of(&message["body"].to_string())
                        .zip(number(&message["attempt"]))
                }));
                let Some(next) = page["next"].as_str() else {
                    break;
                };
                cursor = format!("&cursor={next}");
            }
        }
        Ok(found)
    }

    /// Returns a queue's counters, and whether it has no messages except buried ones.
    async fn counters(&self, queue: &str) -> Result<(Counters, bool), String> {
        let mut stats = self.context.get(queue, "/stats").await?;
        stats["totals"]["backlog"] = stats["backlog"].clone();
        let counters = serde_json::from_value(stats["totals"].take());
        let counters =
            counters.map_err(|error| format!("invalid statistics of {queue}: {error}"))?;
        Ok((counters, stats["backlog"] == stats["queue"]["buried"]))
    }

    /// Waits until the scenario's schedules have run and the main queue is idle. Returns false
    /// instead if the circuit breaker may keep the remaining messages waiting indefinitely.
    async fn wait_until_idle(&self) -> Result<bool, String> {
        let context = self.context;
        let plans = &context.scenario.messages;
        let poisoned = plans.iter().filter(|plan| plan.poison).count();
        let (mut last, mut schedules_done) = (Counters::default(), false);
        loop {
            schedules_done = schedules_done || producer::schedules_ran(context).await;
            let (counters, idle) = self.counters(self.queue).await?;
            if counters != last {
                context.record(Event::Counted(counters));
            }
            last = counters;
            if schedules_done && idle {
                return Ok(true);
            }
            if poisoned > 1 && schedules_done {
                let waiting = self.list(self.queue, &["delayed", "ready"]).await?;
                let tried = context.delivered_messages();
                if !waiting.is_empty()
                    && waiting
                        .iter()
                        .all(|(message, _)| plans[*message].poison && tried.contains(message))
                {
                    return Ok(false);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn audit(&self) -> Result<(), String> {
        let context = self.context;
        if context.scenario.exhausted == Exhausted::DeadLetter {
            // This deletion must be refused. The audit below shows whether it removed any dead
            // letters.
            let response = context
                .send_retrying(&self.delete_request(&context.name("dead"), "").await?)
                .await;
            if response.body["code"] != "in_use" {
                return Err(format!(
                    "deleting a dead-letter queue in use gave {response:?}"
                ));
            }
        }
        let mut remaining = self.list(self.queue, &["dead"]).await?;
        for queue in &self.auxiliary_queues {
            remaining.extend(self.list(queue, &["delayed", "ready"]).await?);
        }
        let remaining = remaining.into_iter().map(|(message, _)| message).collect();
        let (counters, _) = self.counters(self.queue).await?;
        context.record(Event::Audited {
            counters,
            left: remaining,
        });
        Ok(())
    }

    async fn delete_request(&self, queue: &str, parameters: &str) -> Result<Request, String> {
        let selection = self.select(queue, &json!({"all": true})).await?;
        Ok(Request::queue(
            "DELETE",
            queue,
            &format!("?selection={selection}{parameters}"),
        ))
    }

    async fn delete(&self, queue: &str) -> Result<(), String> {
        let context = self.context;
        let mut started = false;
        let mut parameters = "";
        loop {
            if !started {
                let request = self.delete_request(queue, parameters).await?;
                let response = context.send_once(&request).await;
                // Only a node that asks for this parameter knows it.
                if response
                    .as_ref()
                    .is_some_and(|response| response.body["field"] == "failed_jobs")
                {
                    parameters = "&failed_jobs=true";
                }
                // `in_use` means that a late duplicate request has recreated the main queue, which
                // refers to this one. Give up in that case.
                if response.is_some_and(|response| response.body["code"] == "in_use") {
                    return Ok(());
                }
            }
            let request = Request::queue("GET", queue, "/stats");
            let stats = context.expect_ok(request, &["queue_not_found"]).await?.body;
            if stats["queue"]["managed"] != true {
                context.record(Event::Deleted {
                    left: stats["backlog"].as_u64().unwrap_or(0),
                });
                return Ok(());
            }
            // The cluster must finish a deletion that has started without a further request.
            started = queue == self.queue && stats["queue"]["settings"]["closed"] == true;
            sleep(POLL_INTERVAL).await;
        }
    }
}
