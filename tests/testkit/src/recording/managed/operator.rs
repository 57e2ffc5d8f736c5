//! Drives one scenario: creates its queues, operates on them, audits them and deletes them.
//!
//! A request that timed out may still arrive later. Requests are therefore conditional or name a selection, so that a late
//! duplicate changes nothing.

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
    Place, callers,
    context::Context,
    history,
    http::{Request, Response, messages, number},
    limits, producer, receiver, workers,
};

const POLL: Duration = Duration::from_millis(400);
/// How long consumers get to produce dead letters before a redrive.
const BEFORE_REDRIVE: Duration = Duration::from_millis(1_500);
/// Batches of 100 delayed messages that make a deletion take several log entries.
const BALLAST: usize = 3;

struct Operator<'a, P> {
    context: &'a Arc<Context<P>>,
    queue: &'a str,
    /// Workers and receivers, cancelled when the scenario ends.
    tasks: JoinSet<()>,
    /// The queues besides the main one.
    others: Vec<String>,
    /// A late duplicate of the first consumer request could undo a replacement.
    consumer_in_doubt: bool,
}

/// Plays the scenario. An error describes a response that the API does not allow.
pub(super) async fn play<P: Place>(context: &Arc<Context<P>>) -> Result<(), String> {
    let scenario = &context.scenario;
    let mut operator = Operator {
        context,
        queue: &scenario.queue,
        tasks: JoinSet::new(),
        others: Vec::new(),
        consumer_in_doubt: false,
    };
    if context.level >= 3 && context.number % 4 == 3 {
        operator.separate_callers().await?;
    }
    if context.level >= 4 && context.number % 8 == 2 {
        operator.refuse_part_of_a_batch().await?;
    }
    operator.create_queues().await?;
    if !scenario.backlog {
        operator.consume(&scenario.consumers).await?;
    }
    let count = scenario.messages.len();
    producer::send(context, 0..count / 2).await?;
    if let Some(operation) = scenario.operation {
        operator.operate(operation).await?;
    }
    if scenario.operation != Some(Operation::Delete) {
        producer::send(context, count / 2..count).await?;
        if scenario.backlog {
            operator.consume(&scenario.consumers).await?;
        }
        if operator.drain().await? {
            operator.audit().await?;
            if context.history_s().is_some() {
                history::compare(context).await?;
            }
        }
        operator.delete(&scenario.queue).await?;
    }
    operator.tasks.abort_all();
    for queue in &operator.others {
        operator.delete(queue).await?;
    }
    Ok(())
}

impl<P: Place> Operator<'_, P> {
    async fn create(&self, queue: &str, settings: &Value) -> Result<(), String> {
        let request = Request::queue("PUT", queue, "").header("if-none-match", "*");
        let mut settings = settings.clone();
        if let Some(seconds) = self.context.history_s() {
            settings["history_s"] = seconds.into();
        }
        self.context
            .expect(request.json(&settings), &["conflict"])
            .await
            .map(drop)
    }

    async fn create_other(&mut self, suffix: &str, settings: &Value) -> Result<String, String> {
        let queue = self.context.name(suffix);
        self.create(&queue, settings).await?;
        self.others.push(queue.clone());
        Ok(queue)
    }

    async fn separate_callers(&self) -> Result<(), String> {
        let queue = self.context.name("shared");
        let dead = self.context.name("shared-dead");
        self.create(&dead, &json!({"exhausted": "bury"})).await?;
        self.create(&queue, &json!({"dead_letter_queue": dead}))
            .await?;
        callers::play(self.context, &queue, &dead).await?;
        self.delete(&queue).await?;
        self.delete(&dead).await
    }

    async fn refuse_part_of_a_batch(&self) -> Result<(), String> {
        let queue = self.context.name("small");
        self.create(&queue, &limits::settings()).await?;
        limits::play(self.context, &queue).await?;
        self.delete(&queue).await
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
            Exhausted::Drop => {}
            Exhausted::Bury => settings["exhausted"] = "bury".into(),
            Exhausted::DeadLetter => {
                settings["dead_letter_queue"] = self.create_other("dead", &json!({})).await?.into()
            }
        }
        if scenario.operation == Some(Operation::Move) {
            let source =
                json!({"retry_delay_s": 1, "processing_timeout_s": TIMEOUT_S, "per_key": per_key});
            self.create_other("source", &source).await?;
        }
        self.create(self.queue, &settings).await
    }

    async fn consume(&mut self, consumers: &[Consumer]) -> Result<(), String> {
        for (worker, &consumer) in consumers.iter().enumerate() {
            if !consumer.is_webhook() {
                self.tasks
                    .spawn(workers::work(self.context.clone(), consumer, worker));
                continue;
            }
            let url = receiver::start(self.context, consumer, &mut self.tasks);
            let url = url.map_err(|error| format!("cannot start a webhook receiver: {error}"))?;
            let mut form = json!({"kind": "url", "url": url});
            if self.context.scenario.no_grace {
                form["outage_grace_s"] = 0.into();
            }
            if let Some((custom, prefix)) = receiver::options(self.context) {
                form["headers"] = json!({"X-Queue": custom});
                form["id_prefix"] = prefix.into();
            }
            let request = Request::queue("PUT", self.queue, "/consumer").json(&form);
            self.consumer_in_doubt = self.context.expect(request, &[]).await?.repeated;
            if self.context.level >= 3 && self.context.scenario.operation.is_none() {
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

    async fn operate(&mut self, operation: Operation) -> Result<(), String> {
        let (context, queue) = (self.context, self.queue);
        let mut from = context.shared.now();
        let mut moved = Vec::new();
        match operation {
            Operation::Move => moved = self.move_source().await?,
            Operation::Redrive => {
                sleep(BEFORE_REDRIVE).await;
                if context.scenario.exhausted == Exhausted::DeadLetter {
                    let dead = context.name("dead");
                    moved = self.list(&dead, &["ready"]).await?;
                    from = context.shared.now();
                    self.act(&dead, json!({"action": "redrive"}), &[]).await?;
                } else {
                    self.act(queue, json!({"action": "retry"}), &[]).await?;
                }
            }
            Operation::Purge => drop(self.act(queue, json!({"action": "delete"}), &[]).await?),
            Operation::Delete => {
                let ballast = json!({"messages": vec![json!({"body": 0, "delay_s": 43_200}); 100]});
                // Not always, because the final state of each node is read id by id.
                let batches = if context.number.is_multiple_of(3) {
                    BALLAST
                } else {
                    0
                };
                for batch in 0..batches {
                    let request = Request::queue("POST", queue, "/messages").json(&ballast);
                    context
                        .expect(
                            request.header("idempotency-key", &format!("ballast-{batch}")),
                            &[],
                        )
                        .await?;
                }
                context.record(Event::Ballast {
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
                    .expect(Request::queue("PATCH", queue, "").json(&settings), &[])
                    .await?;
            }
            Operation::Replace(_) if self.consumer_in_doubt => return Ok(()),
            Operation::Replace(consumer) => {
                if !consumer.is_webhook() {
                    context
                        .expect(Request::queue("DELETE", queue, "/consumer"), &[])
                        .await?;
                }
                self.consume(&[consumer]).await?;
                context.replaced.store(true, Ordering::Relaxed);
            }
        }
        context.record(Event::Operated { from, moved });
        Ok(())
    }

    /// Empties the source queue. Returns its messages if one action moved all of them.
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
            let full = self.create_other("full", &settings).await?;
            let action = json!({"action": "move", "to": full});
            certain = !self
                .act(&source, action, &["queue_full", "queue_closed"])
                .await?
                .repeated;
            context.record(Event::Limited {
                allowed,
                found: self.counters(&full).await?.0.backlog,
            });
        }
        // The first message is in backoff during the move.
        let pulled = context
            .once(&Request::queue("POST", &source, "/pull"))
            .await;
        if let Some(message) = pulled
            .as_ref()
            .and_then(|pulled| messages(&pulled.body).first())
        {
            let form = json!({"fail": [{"lease_id": message["lease_id"]}]});
            context
                .expect(Request::queue("POST", &source, "/settle").json(&form), &[])
                .await?;
        }
        certain &= pulled.is_some();
        let listed = self.list(&source, &["delayed", "ready"]).await?;
        loop {
            self.act(&source, json!({"action": "move", "to": self.queue}), &[])
                .await?;
            let left = self.counters(&source).await?.0.backlog;
            if left == 0 {
                return Ok(if certain { listed } else { Vec::new() });
            }
            if certain && context.level >= 3 {
                return Err(format!("a completed move left {left} messages behind"));
            }
            certain = false;
            sleep(POLL).await;
        }
    }

    async fn select(&self, queue: &str, form: &Value) -> Result<String, String> {
        let send = |method, rest, form: &Value| {
            self.context.expect(
                Request::queue(method, queue, rest).json(form),
                &["queue_not_found"],
            )
        };
        // A node of release 1f0abf3 quarantines itself if a message disappears while it is being selected.
        let hold_still = self.context.level < 3 && queue == self.queue;
        if hold_still {
            if self.context.scenario.retention_s.is_some() {
                // Refused while the queue is being deleted, which is harmless.
                let _ = send("PATCH", "", &json!({"retention_s": null})).await;
            }
            send("POST", "/pause", &json!({"for_s": 10})).await?;
        }
        let response = send("POST", "/selections", form).await?;
        if hold_still {
            send("POST", "/resume", &json!({})).await?;
        }
        let mut sample = response.body["sample"].as_array().into_iter().flatten();
        if let Some(message) = sample.find(|message| message["body"].is_null()) {
            return Err(format!(
                "a selection shows a message without its body: {message}"
            ));
        }
        Ok(response.body["selection"]
            .as_str()
            .unwrap_or_default()
            .to_owned())
    }

    async fn act(
        &self,
        queue: &str,
        mut action: Value,
        refusals: &[&str],
    ) -> Result<Response, String> {
        let which = match action["action"] == "retry" {
            true => json!({"all": true, "state": "dead"}),
            false => json!({"all": true}),
        };
        action["selection"] = self.select(queue, &which).await?.into();
        self.context
            .expect(
                Request::queue("POST", queue, "/actions").json(&action),
                refusals,
            )
            .await
    }

    /// The messages in these states, each with its attempts.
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

    /// A queue's counters, and whether it has no messages except buried ones.
    async fn counters(&self, queue: &str) -> Result<(Counters, bool), String> {
        let mut stats = self.context.get(queue, "/stats").await?;
        stats["totals"]["backlog"] = stats["backlog"].clone();
        let counters = serde_json::from_value(stats["totals"].take());
        let counters =
            counters.map_err(|error| format!("invalid statistics of {queue}: {error}"))?;
        Ok((counters, stats["backlog"] == stats["queue"]["buried"]))
    }

    /// Waits until the main queue is idle. Returns false if the circuit breaker may keep the rest waiting indefinitely.
    async fn drain(&self) -> Result<bool, String> {
        let context = self.context;
        let plans = &context.scenario.messages;
        let poisoned = plans.iter().filter(|plan| plan.poison).count();
        let (mut last, mut scheduled) = (Counters::default(), false);
        loop {
            scheduled = scheduled || producer::schedules_ran(context).await;
            let (counters, idle) = self.counters(self.queue).await?;
            if counters != last {
                context.record(Event::Counted(counters));
            }
            last = counters;
            if scheduled && idle {
                return Ok(true);
            }
            // Below level 3, poison messages can starve the others.
            if poisoned > 0 && context.level < 3 && !context.tried().is_empty() {
                return Ok(false);
            }
            if poisoned > 1 && scheduled {
                let waiting = self.list(self.queue, &["delayed", "ready"]).await?;
                let tried = context.tried();
                if !waiting.is_empty()
                    && waiting
                        .iter()
                        .all(|(message, _)| plans[*message].poison && tried.contains(message))
                {
                    return Ok(false);
                }
            }
            sleep(POLL).await;
        }
    }

    async fn audit(&self) -> Result<(), String> {
        let context = self.context;
        if context.scenario.exhausted == Exhausted::DeadLetter && context.level >= 3 {
            // The audit shows whether the refusal left the dead letters alone.
            let response = context
                .repeat(&self.deletion(&context.name("dead")).await?)
                .await;
            if response.body["code"] != "in_use" {
                return Err(format!(
                    "deleting a dead-letter queue in use gave {response:?}"
                ));
            }
        }
        let mut left = self.list(self.queue, &["dead"]).await?;
        for queue in &self.others {
            left.extend(self.list(queue, &["delayed", "ready"]).await?);
        }
        let left = left.into_iter().map(|(message, _)| message).collect();
        let (counters, _) = self.counters(self.queue).await?;
        context.record(Event::Audited { counters, left });
        Ok(())
    }

    async fn deletion(&self, queue: &str) -> Result<Request, String> {
        let selection = self.select(queue, &json!({"all": true})).await?;
        Ok(Request::queue(
            "DELETE",
            queue,
            &format!("?selection={selection}"),
        ))
    }

    async fn delete(&self, queue: &str) -> Result<(), String> {
        let context = self.context;
        let mut begun = false;
        loop {
            if !begun {
                let response = context.once(&self.deletion(queue).await?).await;
                // A late duplicate has created the main queue again, and it refers to this one.
                if response.is_some_and(|response| response.body["code"] == "in_use") {
                    return Ok(());
                }
            }
            let request = Request::queue("GET", queue, "/stats");
            let stats = context.expect(request, &["queue_not_found"]).await?.body;
            if stats["queue"]["managed"] != true {
                context.record(Event::Deleted {
                    left: stats["backlog"].as_u64().unwrap_or(0),
                });
                return Ok(());
            }
            // From level 3, the cluster must finish a deletion that has begun without a further request.
            begun = context.level >= 3
                && queue == self.queue
                && stats["queue"]["settings"]["closed"] == true;
            sleep(POLL).await;
        }
    }
}
