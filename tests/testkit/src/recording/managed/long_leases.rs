//! Keeps long polls with leases of twelve hours waiting on every node, while messages trickle in.
//!
//! No lease is ever settled. Each message must therefore reach exactly one client, even if the node
//! of the poll that is next in line has failed (ADR 0025).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use trellis_checker::history::{Nanos, managed::Event};

use super::{
    Environment,
    context::{RETRY_PAUSE, ScenarioContext},
    http::{Request, messages, number},
};

const MESSAGES: u64 = 30;
/// With two polls on each node, a poll waits for some seconds before it is served.
const SEND_INTERVAL: Duration = Duration::from_millis(400);
const POLLS_PER_NODE: usize = 2;
const POLL_TIMEOUT: Duration = Duration::from_secs(40);
/// For how many seconds a responsive cluster may show a lease that no client has.
const UNRECEIVED_S_MAX: u32 = 15;
/// For how many seconds the last leases are watched. A provisional lease ends sooner.
const WATCH_S: u32 = 9;

/// For each message ID, when the first poll that received it began.
#[derive(Default)]
struct Received(Mutex<BTreeMap<String, Nanos>>);

impl Received {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Nanos>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn id_of(message: &Value) -> String {
    message["id"].as_str().unwrap_or_default().to_owned()
}

/// Runs in every fourth scenario.
pub(super) async fn run<P: Environment>(context: &Arc<ScenarioContext<P>>) -> Result<(), String> {
    if context.number % 4 != 3 {
        return Ok(());
    }
    // The name must be valid in SQS, which deletes a queue and its messages with one request.
    let queue = context.name("long").replace('.', "-");
    let create = Request::queue("PUT", &queue, "").json(&json!({}));
    context.expect_ok(create, &[]).await?;
    let (received, mut polls) = (Arc::new(Received::default()), JoinSet::new());
    for node in (0..context.nodes).flat_map(|node| [node; POLLS_PER_NODE]) {
        polls.spawn(poll(context.clone(), queue.clone(), node, received.clone()));
    }
    context.record(Event::UnplannedSends { messages: MESSAGES });
    let mut sent = BTreeMap::new();
    for body in 0..MESSAGES {
        sleep(SEND_INTERVAL).await;
        let sent_at = context.shared.now();
        let send = Request::queue("POST", &queue, "/messages").json(&json!({"body": body}));
        if let Some(response) = context.send_once(&send).await {
            sent.insert(id_of(&response.body["messages"][0]), sent_at);
        }
    }
    watch(context, &queue, &sent, &received).await?;
    drop(polls);
    let delete = Request::sqs("DeleteQueue").json(&json!({"QueueUrl": queue}));
    context.send_retrying(&delete).await;
    Ok(())
}

async fn poll<P: Environment>(
    context: Arc<ScenarioContext<P>>,
    queue: String,
    node: usize,
    received: Arc<Received>,
) {
    loop {
        let polled_at = context.shared.now();
        // The worker name tells `watch` which poll has a lease.
        let request = Request::queue("POST", &queue, "/pull")
            .header("trellis-worker", &format!("{node}-{polled_at}"))
            .json(&json!({"wait_s": 5, "timeout_s": 12 * 3_600}));
        let response = request.send(&context.shared.environment, node);
        if let Ok(Ok((response, _))) = timeout(POLL_TIMEOUT, response).await {
            for message in messages(&response.body) {
                let first = *received.lock().entry(id_of(message)).or_insert(polled_at);
                context.record(Event::LongLease {
                    attempt: number(&message["attempt"]).unwrap_or_default(),
                    earlier_poll: (first != polled_at).then_some(first),
                });
            }
        }
        sleep(5 * RETRY_PAUSE).await;
    }
}

/// Records the leases that stay in flight although no client has received them.
async fn watch<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
    sent: &BTreeMap<String, Nanos>,
    received: &Received,
) -> Result<(), String> {
    let mut sightings = BTreeMap::<_, u32>::new();
    let mut quiet_s = 0;
    while quiet_s < WATCH_S {
        sleep(Duration::from_secs(1)).await;
        quiet_s += 1;
        let listed = context.get(queue, "/messages?state=in_flight&limit=100");
        for message in messages(&listed.await?) {
            let id = id_of(message);
            let Some(&sent_at) = sent.get(&id).filter(|_| !received.lock().contains_key(&id))
            else {
                continue;
            };
            let seconds = sightings.entry((id, number(&message["attempt"])));
            let seconds = seconds.and_modify(|seconds| *seconds += 1).or_default();
            if *seconds < UNRECEIVED_S_MAX {
                quiet_s = 0;
            } else if *seconds == UNRECEIVED_S_MAX {
                let event = stranded(context, message, sent_at);
                context.record(event.ok_or_else(|| format!("no poll has {message}"))?);
            }
        }
    }
    Ok(())
}

fn stranded<P>(context: &ScenarioContext<P>, message: &Value, sent_at: Nanos) -> Option<Event> {
    let (node, polled_at) = message["worker"]["name"].as_str()?.split_once('-')?;
    Some(Event::Stranded {
        node: context
            .shared
            .nodes
            .get(node.parse::<usize>().ok()?)?
            .clone(),
        polled_at: polled_at.parse().ok()?,
        sent_at,
    })
}
