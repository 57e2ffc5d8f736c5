//! The workers of a scenario: beanstalkd reserves, HTTP pulls with leases, and batches over a
//! WebSocket.
//!
//! A worker does not drop a connection because a node is slow, since the cluster could count that
//! as a worker crash. It leaves the slow session running and starts another on the next node.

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
    Environment,
    context::{DeliveryPlan, REQUEST_TIMEOUT, RETRY_PAUSE, ScenarioContext},
    history::{REPORTED_ERROR, WORKER_NAME},
    http::{Request, messages, number},
    websocket::WebSocket,
};
use crate::recording::connection::Connection;

/// A timeout that is longer than any run.
const FOREVER: Duration = Duration::from_secs(24 * 3_600);
/// How long a session waits for a message, in seconds.
const WAIT_S: u32 = 2;
/// The maximum number of deliveries or batches in a beanstalkd or WebSocket session.
const SESSION_LENGTH: usize = 3;
/// The timeout of one attempt to settle or extend a lease. It is short, so that a worker reaches a
/// healthy node before the lease ends.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(700);
/// How long a worker keeps its connection open to let a delivery time out.
const HANG_DURATION: Duration = Duration::from_secs(2 * LONG_TIMEOUT_S as u64);

/// Starts one session after another until the task is cancelled.
pub(super) async fn run_worker<P: Environment>(
    context: Arc<ScenarioContext<P>>,
    consumer: Consumer,
    worker: usize,
) {
    let mut sessions = JoinSet::new();
    for session in worker * 1_000_000..usize::MAX {
        let (context, node) = (context.clone(), context.next_node());
        sessions.spawn(async move {
            match consumer {
                Consumer::Beanstalk => beanstalk_session(&context, node).await,
                Consumer::Batch => batch_session(&context, node, session).await,
                _ => pull_session(&context, node, session).await,
            }
        });
        let _ = timeout(REQUEST_TIMEOUT, sessions.join_next()).await;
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

async fn pull_session<P: Environment>(
    context: &Arc<ScenarioContext<P>>,
    mut node: usize,
    session: usize,
) -> Option<()> {
    let shared = &context.shared;
    let timeout_s = session.is_multiple_of(3).then_some(LONG_TIMEOUT_S);
    let mut payload = json!({"max": 1 + session % 4, "wait_s": WAIT_S});
    if let Some(seconds) = timeout_s {
        payload["timeout_s"] = seconds.into();
    }
    let mut request = Request::queue("POST", &context.scenario.queue, "/pull")
        .json(&payload)
        .header("trellis-worker", WORKER_NAME);
    let idempotent = session.is_multiple_of(2);
    if idempotent {
        request = request.header("idempotency-key", &context.name(session));
    }
    let (from, mut granting_node) = (shared.now(), shared.nodes.get(node));
    let mut result = request
        .send(&shared.environment, node)
        .await
        .map(|(response, _)| response);
    if idempotent && !result.as_ref().is_ok_and(|response| response.status < 500) {
        (node, granting_node) = (context.next_node(), None);
        result = request
            .send(&shared.environment, node)
            .await
            .map(|(response, _)| response);
    }
    let response = result.ok()?;
    if response.status != 200 {
        sleep(5 * RETRY_PAUSE).await;
    }
    let mut leases = JoinSet::new();
    for message in messages(&response.body) {
        let mut plan = context.on_delivered(Delivery {
            timeout_s,
            ..delivery(message, Consumer::Lease, from, granting_node)
        });
        plan.slow &= timeout_s.is_some();
        let node = if plan.delivery.is_multiple_of(3) {
            context.next_node()
        } else {
            node
        };
        leases.spawn(process_lease(
            context.clone(),
            node,
            plan,
            message["lease_id"].clone(),
        ));
    }
    leases.join_all().await;
    Some(())
}

async fn process_lease<P: Environment>(
    context: Arc<ScenarioContext<P>>,
    node: usize,
    plan: DeliveryPlan,
    lease: Value,
) {
    let request =
        |payload| Request::queue("POST", &context.scenario.queue, "/settle").json(&payload);
    let lease_list = json!([{"lease_id": lease}]);
    sleep(plan.work_time).await;
    if plan.slow {
        let from = context.shared.now();
        let working = sleep(Duration::from_secs((TIMEOUT_S + 1).into()));
        let response = context
            .send_retrying_from(
                &request(json!({"extend": lease_list})),
                node,
                SETTLE_TIMEOUT,
            )
            .await;
        if took_effect(&response.body, &lease) {
            context.record(Event::Extended {
                delivery: plan.delivery,
                from,
            });
            working.await;
        }
    }
    let payload = match plan.action {
        Action::Ack => json!({"ack": [lease]}),
        Action::Fail => json!({"fail": lease_list}),
        Action::Release => json!({"release": [{"lease_id": lease, "delay_s": plan.delivery % 2}]}),
        Action::Reject => json!({"dead": lease_list}),
        _ => return context.on_handled(&plan, Action::Abandon),
    };
    context.on_handled(&plan, plan.action);
    let response = context
        .send_retrying_from(&request(payload), node, SETTLE_TIMEOUT)
        .await;
    if took_effect(&response.body, &lease) {
        context.on_confirmed(&plan);
    }
}

async fn beanstalk_session<P: Environment>(
    context: &ScenarioContext<P>,
    node: usize,
) -> Option<()> {
    let shared = &context.shared;
    let mut connection = Connection::open(&shared.environment, node).await.ok()?;
    let tube = TubeName::parse(context.scenario.queue.as_bytes()).ok()?;
    connection.watch(&[tube], FOREVER).await.ok()?;
    for _ in 0..SESSION_LENGTH {
        let from = shared.now();
        let request = beanstalk::Request::ReserveWithTimeout(Seconds(WAIT_S));
        let Reply::Reserved { job, body } = connection.request(request, FOREVER).await.ok()? else {
            break;
        };
        let plan = context.on_delivered(Delivery {
            consumer: Consumer::Beanstalk,
            from,
            node: shared.nodes.get(node).cloned(),
            id: format!("msg_{job}"),
            body: String::from_utf8_lossy(&body).into_owned(),
            attempt: None,
            failures: None,
            timeout_s: None,
        });
        let mut path = format!("/messages/{job}/report");
        // Half of the reports name their attempt.
        if plan.delivery.is_multiple_of(4)
            && let Reply::Ok(stats) = connection
                .request(beanstalk::Request::StatsJob(job), FOREVER)
                .await
                .ok()?
        {
            let stats = String::from_utf8_lossy(&stats);
            let reserves = stats
                .lines()
                .find_map(|line| line.strip_prefix("reserves: "))?;
            path = format!("{path}?attempt={reserves}");
        }
        sleep(plan.work_time).await;
        let action = without_reject(plan.action);
        context.on_handled(&plan, action);
        let request = match action {
            Action::Ack => beanstalk::Request::Delete(job),
            Action::Fail => beanstalk::Request::Release {
                job,
                priority: Priority(7),
                delay: Seconds(0),
            },
            Action::Crash => return None,
            Action::Abandon => {
                sleep(HANG_DURATION).await;
                break;
            }
            _ => break,
        };
        // The report goes to another node, and so arrives before or after the settlement.
        let report = Request::queue("POST", &context.scenario.queue, &path)
            .json(&json!({"error": REPORTED_ERROR}));
        let reporting = async {
            if plan.delivery.is_multiple_of(2) {
                let sending = report.send(&shared.environment, context.next_node());
                drop(timeout(SETTLE_TIMEOUT, sending).await);
            }
        };
        let (reply, ()) = tokio::join!(connection.request(request, FOREVER), reporting);
        match reply.ok()? {
            Reply::Deleted | Reply::Released => context.on_confirmed(&plan),
            _ => break,
        }
    }
    connection
        .send(&[beanstalk::Request::Quit], FOREVER)
        .await
        .ok()?;
    connection.wait_until_closed().await;
    Some(())
}

/// Turns `Reject` into `Fail`, because the beanstalkd and batch workers do not declare messages
/// dead.
fn without_reject(action: Action) -> Action {
    match action {
        Action::Reject => Action::Fail,
        other => other,
    }
}

async fn batch_session<P: Environment>(
    context: &ScenarioContext<P>,
    node: usize,
    session: usize,
) -> Option<()> {
    let shared = &context.shared;
    let mut socket = WebSocket::open(&shared.environment, node).await?;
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
            let plan = context.on_delivered(delivery(
                message,
                Consumer::Batch,
                from,
                shared.nodes.get(node),
            ));
            (plan, message["lease_id"].clone())
        };
        let plans: Vec<_> = messages(&batch).iter().map(receive).collect();
        let Some((first, _)) = plans.first() else {
            sleep(5 * RETRY_PAUSE).await;
            break;
        };
        sleep(first.work_time).await;
        // A crash, a timeout or a release cannot be limited to one message, so the first such
        // action applies to the whole batch.
        let mut actions = plans.iter().map(|(plan, _)| plan.action);
        let batch_action = actions
            .find(|action| matches!(action, Action::Crash | Action::Abandon | Action::Release));
        for (plan, _) in &plans {
            context.on_handled(plan, batch_action.unwrap_or(without_reject(plan.action)));
        }
        match batch_action {
            Some(Action::Crash) => return None,
            Some(Action::Abandon) => {
                sleep(HANG_DURATION).await;
                break;
            }
            Some(_) => break,
            None => {}
        }
        let retry: Vec<_> = plans
            .iter()
            .filter(|(plan, _)| plan.action != Action::Ack)
            .map(|(_, lease)| lease)
            .collect();
        from = shared.now();
        socket
            .send(&json!({"batch": batch["batch"], "retry": retry}))
            .await?;
        let response = socket.receive(FOREVER).await.unwrap_or_default();
        for (plan, lease) in &plans {
            if took_effect(&response, lease) {
                context.on_confirmed(plan);
            }
        }
        if response["results"].is_null() {
            break;
        }
    }
    socket.close().await;
    Some(())
}
