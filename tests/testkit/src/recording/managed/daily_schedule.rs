//! Counts the runs of a daily schedule while the nodes disagree about the time in its zone. Then
//! removes the schedule, and tries to create another that would inherit an undelivered message.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

use jiff::Timestamp;
use serde_json::json;
use tokio::{task::JoinSet, time::sleep};
use trellis_checker::history::managed::Event;
use trellis_types::SCHEDULE_QUEUE_PREFIX;

use super::{Endpoint, Environment, Responder, context::ScenarioContext, http::Request};

/// How long after its creation the schedule is due on the node whose zone is furthest ahead.
const DELAY_S: u64 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run<P: Environment>(context: &ScenarioContext<P>) -> Result<(), String> {
    let Some(disagreement_s) = P::ZONE_DISAGREEMENT_S else {
        return Ok(());
    };
    if context.number % 4 != 3 {
        return Ok(());
    }
    let environment = &context.shared.environment;
    let ids = Arc::new(Mutex::new(BTreeSet::new()));
    let received = ids.clone();
    let handler: Responder = Arc::new(move |webhook| {
        let mut ids = received.lock().unwrap_or_else(PoisonError::into_inner);
        ids.insert(webhook.id);
        Box::pin(async { (200, None) })
    });
    let Endpoint { url, serve } = (environment.endpoint(handler))
        .map_err(|error| format!("cannot start a webhook receiver: {error}"))?;
    // Dropping the set cancels the receiver.
    let mut receiver = JoinSet::new();
    receiver.spawn(serve);
    let runs = || ids.lock().unwrap_or_else(PoisonError::into_inner).len();

    let now = environment.wall_clock().duration_since(UNIX_EPOCH);
    let wait_s = DELAY_S + u64::from(disagreement_s);
    let due = now.unwrap_or_default().as_secs() + wait_s;
    // The zone's odd offset makes that a full minute.
    let local = due.next_multiple_of(60);
    let schedule = json!({
        "cron": format!("{} {} * * *", local / 60 % 60, local / 3_600 % 24),
        "zone": format!("Simulated/{}", local - due),
        "url": url,
    });
    let name = context.name("daily");
    let path = format!("schedules/{name}");
    let queue = format!("{SCHEDULE_QUEUE_PREFIX}{name}").replace('/', "%2F");
    let create = Request::new("PUT", &path).json(&schedule);
    let create = create.header("if-none-match", "*");
    context.record(Event::UnplannedSends { messages: 2 });
    let created = context.expect_ok(create.clone(), &["conflict"]).await?;
    // After a fault, the request may have been too late for today's run.
    let next = created.body["next"][0].as_str();
    let next = next.and_then(|next| next.parse::<Timestamp>().ok());
    let is_due_today = next.is_some_and(|next| next.as_second() <= due.cast_signed());
    while is_due_today && runs() == 0 {
        sleep(POLL_INTERVAL).await;
    }
    // By then, the run has been due on every node.
    sleep(Duration::from_secs(wait_s + 1)).await;
    let pause = Request::new("POST", &format!("{path}/pause"));
    while context
        .expect_ok(pause.clone(), &["conflict"])
        .await?
        .status
        >= 300
    {}
    while context.get(&queue, "/stats").await?["backlog"] != 0 {
        sleep(POLL_INTERVAL).await;
    }

    let undelivered = Request::queue("POST", &queue, "/messages")
        .header("idempotency-key", &name)
        .json(&json!({"body": 0, "delay_s": 24 * 3_600}));
    context.expect_ok(undelivered, &[]).await?;
    let delete = Request::new("DELETE", &path);
    let codes = ["schedule_not_found", "conflict"];
    while context.expect_ok(delete.clone(), &codes).await?.status == 409 {}
    let created = context
        .expect_ok(create, &["not_empty", "conflict"])
        .await?;
    context.record(Event::DailySchedule {
        runs: runs(),
        was_inherited: created.status < 300,
    });
    Ok(())
}
