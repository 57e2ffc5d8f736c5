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
    Environment,
    context::{REQUEST_TIMEOUT, ScenarioContext},
    history::IMPORTED_ATTEMPTS,
    http::Request,
};
use crate::recording::connection::Connection;

/// How far in the future a one-time schedule fires.
const SCHEDULE_DELAY: Duration = Duration::from_secs(3);

pub(super) async fn send<P: Environment>(
    context: &ScenarioContext<P>,
    messages: Range<usize>,
) -> Result<(), String> {
    let scenario = &context.scenario;
    for message in messages {
        let plan = &scenario.messages[message];
        sleep(Duration::from_millis(plan.pause_ms)).await;
        context.record(Event::Sending { message });
        let body: Value = serde_json::from_str(&scenario.body(message)).unwrap_or_default();
        let mut payload = json!({"body": body, "priority": plan.priority, "delay_s": plan.delay_s});
        if let Some(key) = plan.key {
            payload["key"] = key.to_string().into();
        }
        let post = |queue: &str| {
            let request = Request::queue("POST", queue, "/messages").json(&payload);
            context.expect_ok(
                request.header("idempotency-key", &context.name(message)),
                &[],
            )
        };
        let acknowledged = match plan.route {
            Route::Http => post(&scenario.queue).await.map(|_| true)?,
            Route::Source => post(&context.name("source")).await.map(|_| true)?,
            Route::Import | Route::ImportDead => import(context, message).await.map(|()| true)?,
            Route::Put => put(context, message).await.is_some(),
            Route::Schedule if message % 2 == 1 => {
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

async fn import<P: Environment>(
    context: &ScenarioContext<P>,
    message: usize,
) -> Result<(), String> {
    let scenario = &context.scenario;
    let plan = &scenario.messages[message];
    let mut queue = scenario.queue.clone();
    let mut payload = json!({
        "body_base64": STANDARD.encode(scenario.body(message)),
        "priority": plan.priority,
        "delay_ms": plan.delay_s * 1_000,
        "attempt": IMPORTED_ATTEMPTS,
        "labels": {"origin": "import"},
    });
    if let Some(key) = plan.key {
        payload["key"] = key.to_string().into();
    }
    if plan.route == Route::ImportDead {
        payload["failures"] = 2.into();
        payload["timeout_s"] = TIMEOUT_S.into();
        payload["died"] = json!({"queue": queue, "reason": "attempts", "failures": 2});
        match scenario.exhausted {
            Exhausted::DeadLetter => queue = context.name("dead"),
            _ => payload["buried"] = true.into(),
        }
    }
    let request = Request::queue("POST", &queue, "/import").json(&json!({"messages": [payload]}));
    let request = request.header("idempotency-key", &context.name(message));
    context.expect_ok(request, &[]).await.map(drop)
}

async fn put<P: Environment>(context: &ScenarioContext<P>, message: usize) -> Option<()> {
    let plan = &context.scenario.messages[message];
    let (queue, body) = (&context.scenario.queue, context.scenario.body(message));
    let reply = put_once(context, queue, plan.priority, plan.delay_s, body).await?;
    matches!(reply, beanstalk::Reply::Inserted(_)).then_some(())
}

/// Sends one put, without retries. Returns the reply, or `None` if the outcome is unknown.
pub(super) async fn put_once<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
    priority: u32,
    delay_s: u32,
    body: String,
) -> Option<beanstalk::Reply> {
    let mut connection = Connection::open(&context.shared.environment, context.next_node())
        .await
        .ok()?;
    let tube = TubeName::parse(queue.as_bytes()).ok()?;
    let beanstalk::Reply::Using(_) = connection
        .request(beanstalk::Request::Use(tube), REQUEST_TIMEOUT)
        .await
        .ok()?
    else {
        return None;
    };
    let put = beanstalk::Request::Put {
        priority: Priority(priority),
        delay: Seconds(delay_s),
        ttr: Seconds(TIMEOUT_S),
        body: body.into(),
    };
    connection.request(put, REQUEST_TIMEOUT).await.ok()
}

async fn schedule<P: Environment>(
    context: &ScenarioContext<P>,
    message: usize,
    body: &Value,
) -> Option<()> {
    let at = format!(
        "{:.0}",
        Timestamp::try_from(context.shared.environment.wall_clock() + SCHEDULE_DELAY).ok()?
    );
    let payload = json!({"at": at, "queue": context.scenario.queue, "body": body});
    let request = Request::new("PUT", &format!("schedules/{}", context.name(message)));
    (context.send_once(&request.json(&payload)).await?.status < 300).then_some(())
}

/// Creates a paused schedule and triggers it manually, twice with the same idempotency key. Both
/// requests must return the same message ID.
async fn run_schedule<P: Environment>(
    context: &ScenarioContext<P>,
    message: usize,
    body: &Value,
) -> Result<(), String> {
    let path = format!("schedules/{}", context.name(message));
    let payload =
        json!({"cron": "@yearly", "paused": true, "queue": context.scenario.queue, "body": body});
    context
        .expect_ok(Request::new("PUT", &path).json(&payload), &["conflict"])
        .await?;
    context
        .expect_same_twice(Request::new("POST", &format!("{path}/run")), "id")
        .await
}

/// Whether each of the scenario's schedules has sent its message or does not exist.
pub(super) async fn schedules_ran<P: Environment>(context: &ScenarioContext<P>) -> bool {
    for (message, plan) in context.scenario.messages.iter().enumerate() {
        if plan.route == Route::Schedule {
            let request = Request::new("GET", &format!("schedules/{}", context.name(message)));
            let response = context.send_retrying(&request).await;
            if response.status != 404 && response.body["last_status"] != "sent" {
                return false;
            }
        }
    }
    true
}
