//! Sends the messages of a scenario.

use std::{ops::Range, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::{
    history::managed::Event,
    workload::scenario::{Exhausted, Route, TIMEOUT_S},
};
use trellis_types::{Priority, Seconds, TubeName};
use trellis_wire::beanstalk;

use super::{
    Place,
    context::{Context, PATIENCE},
    history::IMPORTED_ATTEMPTS,
    http::Request,
};
use crate::recording::connection::Connection;

/// How far ahead a schedule is set.
const SCHEDULED_IN: Duration = Duration::from_secs(3);

pub(super) async fn send<P: Place>(
    context: &Context<P>,
    messages: Range<usize>,
) -> Result<(), String> {
    let scenario = &context.scenario;
    for message in messages {
        let plan = &scenario.messages[message];
        sleep(Duration::from_millis(plan.pause_ms)).await;
        context.record(Event::Sending { message });
        let body: Value = serde_json::from_str(&scenario.body(message)).unwrap_or_default();
        let mut form = json!({"body": body, "priority": plan.priority, "delay_s": plan.delay_s});
        if let Some(key) = plan.key {
            form["key"] = key.to_string().into();
        }
        let post = |queue: &str| {
            let request = Request::queue("POST", queue, "/messages").json(&form);
            context.expect(
                request.header("idempotency-key", &context.name(message)),
                &[],
            )
        };
        let acknowledged = match plan.route {
            Route::Http => post(&scenario.queue).await.map(|_| true)?,
            Route::Source => post(&context.name("source")).await.map(|_| true)?,
            Route::Import | Route::ImportDead => import(context, message).await.map(|()| true)?,
            Route::Put => put(context, message).await.is_some(),
            // Nodes of earlier releases ignore the key of a manual run.
            Route::Schedule if context.level >= 3 && message % 2 == 1 => {
                run_schedule(context, message, &body).await.map(|()| true)?
            }
            Route::Schedule => schedule(context, message, &body).await.is_some(),
        };
        if acknowledged {
            context.record(Event::Sent { message });
        }
    }
    Ok(())
}

async fn import<P: Place>(context: &Context<P>, message: usize) -> Result<(), String> {
    let scenario = &context.scenario;
    let plan = &scenario.messages[message];
    let mut queue = scenario.queue.clone();
    let mut form = json!({
        "body_base64": STANDARD.encode(scenario.body(message)),
        "priority": plan.priority,
        "delay_ms": plan.delay_s * 1_000,
        "attempt": IMPORTED_ATTEMPTS,
        "labels": {"origin": "import"},
    });
    if let Some(key) = plan.key {
        form["key"] = key.to_string().into();
    }
    if plan.route == Route::ImportDead {
        form["failures"] = 2.into();
        form["timeout_s"] = TIMEOUT_S.into();
        form["died"] = json!({"queue": queue, "reason": "attempts", "failures": 2});
        match scenario.exhausted {
            Exhausted::DeadLetter => queue = context.name("dead"),
            _ => form["buried"] = true.into(),
        }
    }
    let request = Request::queue("POST", &queue, "/import").json(&json!({"messages": [form]}));
    let request = request.header("idempotency-key", &context.name(message));
    context.expect(request, &[]).await.map(drop)
}

async fn put<P: Place>(context: &Context<P>, message: usize) -> Option<()> {
    let plan = &context.scenario.messages[message];
    let mut connection = Connection::open(&context.shared.place, context.next_node())
        .await
        .ok()?;
    let tube = TubeName::parse(context.scenario.queue.as_bytes()).ok()?;
    let beanstalk::Reply::Using(_) = connection
        .ask(beanstalk::Request::Use(tube), PATIENCE)
        .await
        .ok()?
    else {
        return None;
    };
    let put = beanstalk::Request::Put {
        priority: Priority(plan.priority),
        delay: Seconds(plan.delay_s),
        ttr: Seconds(TIMEOUT_S),
        body: context.scenario.body(message).into(),
    };
    matches!(
        connection.ask(put, PATIENCE).await,
        Ok(beanstalk::Reply::Inserted(_))
    )
    .then_some(())
}

async fn schedule<P: Place>(context: &Context<P>, message: usize, body: &Value) -> Option<()> {
    let at = format!(
        "{:.0}",
        Timestamp::try_from(context.shared.place.wall() + SCHEDULED_IN).ok()?
    );
    let form = json!({"at": at, "queue": context.scenario.queue, "body": body});
    let request = Request::new("PUT", &format!("schedules/{}", context.name(message)));
    (context.once(&request.json(&form)).await?.status < 300).then_some(())
}

/// Runs a paused schedule by hand, and repeats that request.
async fn run_schedule<P: Place>(
    context: &Context<P>,
    message: usize,
    body: &Value,
) -> Result<(), String> {
    let path = format!("schedules/{}", context.name(message));
    let form =
        json!({"cron": "@yearly", "paused": true, "queue": context.scenario.queue, "body": body});
    context
        .expect(Request::new("PUT", &path).json(&form), &["conflict"])
        .await?;
    context
        .expect_same_twice(Request::new("POST", &format!("{path}/run")), "id")
        .await
}

/// Whether every schedule of the scenario has sent its message.
pub(super) async fn schedules_ran<P: Place>(context: &Context<P>) -> bool {
    for (message, plan) in context.scenario.messages.iter().enumerate() {
        if plan.route == Route::Schedule {
            let request = Request::new("GET", &format!("schedules/{}", context.name(message)));
            let response = context.repeat(&request).await;
            if response.status != 404 && response.body["last_status"] != "sent" {
                return false;
            }
        }
    }
    true
}
