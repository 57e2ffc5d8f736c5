//! Workers of all three protocols.
//!
//! A worker never drops a connection out of impatience, because a cluster may count that as a crash. It leaves the slow
//! session running and starts another on the next node.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use trellis_checker::{
    history::{
        Nanos,
        managed::{Delivery, Event},
    },
    workload::scenario::{Action, Consumer, LONG_TIMEOUT_S, TIMEOUT_S},
};
use trellis_types::{Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{self, Reply};

use super::{
    Place,
    context::{Context, PATIENCE, RETRY_PAUSE, Task},
    history::WORKER_NAME,
    http::{Request, messages, number},
    websocket::WebSocket,
};
use crate::recording::connection::Connection;

/// Longer than any run.
const FOREVER: Duration = Duration::from_secs(24 * 3_600);
/// How long a session waits for a message.
const WAIT_S: u32 = 2;
/// Deliveries or batches in one session.
const SESSION_LENGTH: usize = 3;
/// Short, so that a worker reaches a healthy node before its lease ends.
const SETTLE_PATIENCE: Duration = Duration::from_millis(700);
/// How long a worker keeps its connection open to let a delivery time out.
const HANG: Duration = Duration::from_secs(2 * LONG_TIMEOUT_S as u64);

/// Works until it is cancelled.
pub(super) async fn work<P: Place>(context: Arc<Context<P>>, consumer: Consumer, worker: usize) {
    let mut sessions = JoinSet::new();
    for session in worker * 1_000_000.. {
        let (context, node) = (context.clone(), context.next_node());
        sessions.spawn(async move {
            match consumer {
                Consumer::Beanstalk => reserve(&context, node).await,
                Consumer::Batch => batches(&context, node, session).await,
                _ => pull(&context, node, session).await,
            }
        });
        let _ = timeout(PATIENCE, sessions.join_next()).await;
        sleep(RETRY_PAUSE).await;
    }
}

fn delivery(message: &Value, consumer: Consumer, from: Nanos, node: Option<&String>) -> Delivery {
    Delivery {
        consumer,
        from,
        node: node.cloned(),
        id: message["id"].as_str().unwrap_or_default().to_owned(),
        body: message["body"].to_string(),
        attempt: number(&message["attempt"]),
        failures: number(&message["failures"]),
        timeout_s: None,
    }
}

fn took_effect(response: &Value, lease: &Value) -> bool {
    response["results"][lease.as_str().unwrap_or_default()]["status"] == "done"
}

async fn pull<P: Place>(context: &Arc<Context<P>>, mut node: usize, session: usize) -> Option<()> {
    let shared = &context.shared;
    let timeout_s = session.is_multiple_of(3).then_some(LONG_TIMEOUT_S);
    let mut form = json!({"max": 1 + session % 4, "wait_s": WAIT_S});
    if let Some(seconds) = timeout_s {
        form["timeout_s"] = seconds.into();
    }
    let mut request = Request::queue("POST", &context.scenario.queue, "/pull")
        .json(&form)
        .header("trellis-worker", WORKER_NAME);
    let idempotent = session.is_multiple_of(2);
    if idempotent {
        request = request.header("idempotency-key", &context.name(session));
    }
    let (from, mut granting) = (shared.now(), shared.nodes.get(node));
    let mut result = request
        .send(&shared.place, node)
        .await
        .map(|(response, _)| response);
    if idempotent && !result.as_ref().is_ok_and(|response| response.status < 500) {
        (node, granting) = (context.next_node(), None);
        result = request
            .send(&shared.place, node)
            .await
            .map(|(response, _)| response);
    }
    let response = result.ok()?;
    if response.status != 200 {
        sleep(5 * RETRY_PAUSE).await;
    }
    let mut leases = JoinSet::new();
    for message in messages(&response.body) {
        let mut task = context.delivered(Delivery {
            timeout_s,
            ..delivery(message, Consumer::Lease, from, granting)
        });
        task.slow &= timeout_s.is_some();
        let node = if task.delivery.is_multiple_of(3) {
            context.next_node()
        } else {
            node
        };
        leases.spawn(hold(
            context.clone(),
            node,
            task,
            message["lease_id"].clone(),
        ));
    }
    leases.join_all().await;
    Some(())
}

async fn hold<P: Place>(context: Arc<Context<P>>, node: usize, task: Task, lease: Value) {
    let request = |form| Request::queue("POST", &context.scenario.queue, "/settle").json(&form);
    let named = json!([{"lease_id": lease}]);
    sleep(task.work).await;
    if task.slow {
        let from = context.shared.now();
        let working = sleep(Duration::from_secs((TIMEOUT_S + 1).into()));
        let response = context
            .repeat_from(&request(json!({"extend": named})), node, SETTLE_PATIENCE)
            .await;
        if took_effect(&response.body, &lease) {
            context.record(Event::Extended {
                delivery: task.delivery,
                from,
            });
            working.await;
        }
    }
    let form = match task.action {
        Action::Ack => json!({"ack": [lease]}),
        Action::Fail => json!({"fail": named}),
        Action::Release => json!({"release": [{"lease_id": lease, "delay_s": task.delivery % 2}]}),
        Action::Reject => json!({"dead": named}),
        _ => return context.handled(&task, Action::Abandon),
    };
    context.handled(&task, task.action);
    let response = context
        .repeat_from(&request(form), node, SETTLE_PATIENCE)
        .await;
    if took_effect(&response.body, &lease) {
        context.confirmed(&task);
    }
}

async fn reserve<P: Place>(context: &Context<P>, node: usize) -> Option<()> {
    let shared = &context.shared;
    let mut connection = Connection::open(&shared.place, node).await.ok()?;
    let tube = TubeName::parse(context.scenario.queue.as_bytes()).ok()?;
    connection.watch(&[tube], FOREVER).await.ok()?;
    for _ in 0..SESSION_LENGTH {
        let from = shared.now();
        let request = beanstalk::Request::ReserveWithTimeout(Seconds(WAIT_S));
        let Reply::Reserved { job, body } = connection.ask(request, FOREVER).await.ok()? else {
            break;
        };
        let task = context.delivered(Delivery {
            consumer: Consumer::Beanstalk,
            from,
            node: shared.nodes.get(node).cloned(),
            id: format!("msg_{job}"),
            body: String::from_utf8_lossy(&body).into_owned(),
            attempt: None,
            failures: None,
            timeout_s: None,
        });
        sleep(task.work).await;
        let action = without_reject(task.action);
        context.handled(&task, action);
        let request = match action {
            Action::Ack => beanstalk::Request::Delete(job),
            Action::Fail => beanstalk::Request::Release {
                job,
                priority: Priority(7),
                delay: Seconds(0),
            },
            Action::Crash => return None,
            Action::Abandon => {
                sleep(HANG).await;
                break;
            }
            _ => break,
        };
        match connection.ask(request, FOREVER).await.ok()? {
            Reply::Deleted | Reply::Released => context.confirmed(&task),
            _ => break,
        }
    }
    connection
        .send(&[beanstalk::Request::Quit], FOREVER)
        .await
        .ok()?;
    connection.closed().await;
    Some(())
}

/// beanstalkd and batch workers cannot declare a message dead.
fn without_reject(action: Action) -> Action {
    match action {
        Action::Reject => Action::Fail,
        other => other,
    }
}

async fn batches<P: Place>(context: &Context<P>, node: usize, session: usize) -> Option<()> {
    let shared = &context.shared;
    let mut socket = WebSocket::open(&shared.place, node).await?;
    let mut from = shared.now();
    let (queue, wait_ms) = (&context.scenario.queue, session % 2 * 200);
    socket
        .send(&json!({"queue": queue, "max_batch_size": 3, "max_batch_wait_ms": wait_ms}))
        .await?;
    for _ in 0..SESSION_LENGTH {
        let Some(batch) = socket.receive(Duration::from_secs(WAIT_S.into())).await else {
            break;
        };
        let receive = |message: &Value| {
            let task = context.delivered(delivery(
                message,
                Consumer::Batch,
                from,
                shared.nodes.get(node),
            ));
            (task, message["lease_id"].clone())
        };
        let tasks: Vec<_> = messages(&batch).iter().map(receive).collect();
        let Some((first, _)) = tasks.first() else {
            sleep(5 * RETRY_PAUSE).await;
            break;
        };
        sleep(first.work).await;
        // These actions affect the whole batch.
        let mut actions = tasks.iter().map(|(task, _)| task.action);
        let whole = actions
            .find(|action| matches!(action, Action::Crash | Action::Abandon | Action::Release));
        for (task, _) in &tasks {
            context.handled(task, whole.unwrap_or(without_reject(task.action)));
        }
        match whole {
            Some(Action::Crash) => return None,
            Some(Action::Abandon) => {
                sleep(HANG).await;
                break;
            }
            Some(_) => break,
            None => {}
        }
        let retry: Vec<_> = tasks
            .iter()
            .filter(|(task, _)| task.action != Action::Ack)
            .map(|(_, lease)| lease)
            .collect();
        from = shared.now();
        socket
            .send(&json!({"batch": batch["batch"], "retry": retry}))
            .await?;
        let response = socket.receive(FOREVER).await.unwrap_or_default();
        for (task, lease) in &tasks {
            if took_effect(&response, lease) {
                context.confirmed(task);
            }
        }
        if response["results"].is_null() {
            break;
        }
    }
    socket.close().await;
    Some(())
}
