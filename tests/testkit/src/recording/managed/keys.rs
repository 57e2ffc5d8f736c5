//! Checks keys from the body, rates per key and the mode `latest`, with one ordered key for each
//! deduplication ID.
//!
//! A key's versions must arrive in order and within its rate, and the last one must arrive.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::history::{Nanos, SECOND, managed::Event};

use super::{
    Environment,
    context::{RETRY_PAUSE, ScenarioContext},
    http::{Request, messages, number},
};

const KEYS: usize = 3;
const VERSIONS: u32 = 24;
/// Versions are sent faster than the rate of one per second allows, so most are replaced.
const SEND_INTERVAL: Duration = Duration::from_millis(250);
/// How far cluster time may get ahead of the clients' time, for example in an election.
pub(super) const CLOCK_TOLERANCE: Nanos = SECOND;

pub(super) fn settings() -> Value {
    json!({
        "max_retries": null,
        "retry_delay_s": 0,
        "processing_timeout_s": 3,
        "per_key": {"ordered": true, "fair": true, "rate": {"starts": 1}},
        "from_body": {"key": ["/key"], "dedup": {"id": ["/key"], "max_wait_s": 1}},
    })
}

/// Runs the check. `queue` must be empty, have these [`settings`], and have no other clients.
pub(super) async fn run<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
) -> Result<(), String> {
    context.record(Event::UnplannedSends {
        messages: KEYS as u64 * u64::from(VERSIONS),
    });
    let is_sent = AtomicBool::new(false);
    let producing = async {
        for version in 1..=VERSIONS {
            let batch = (0..KEYS)
                .map(|key| json!({"body": {"key": key, "version": version}, "delay_s": key / 2}));
            let send = Request::queue("POST", queue, "/messages")
                .header("idempotency-key", &version.to_string())
                .json(&json!({"messages": batch.collect::<Value>()}));
            context.expect_ok(send, &[]).await?;
            sleep(SEND_INTERVAL).await;
        }
        is_sent.store(true, Ordering::Relaxed);
        Ok(())
    };
    tokio::try_join!(biased; producing, consume(context, queue, &is_sent)).map(drop)
}

async fn consume<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
    is_sent: &AtomicBool,
) -> Result<(), String> {
    // For each key, the version of every delivery, and when its pull began.
    let mut received: [Vec<(u32, Nanos)>; KEYS] = Default::default();
    loop {
        let from = context.shared.now();
        let pull = Request::queue("POST", queue, "/pull").json(&json!({"max": KEYS, "wait_s": 1}));
        let response = context.expect_ok(pull, &[]).await?.body;
        let (pulled, now) = (messages(&response), context.shared.now());
        for message in pulled {
            let [key, version] =
                ["key", "version"].map(|field| number(&message["body"][field]).unwrap_or_default());
            let earlier = &mut received[key as usize];
            if earlier.last().is_some_and(|(last, _)| *last > version) {
                return Err(format!("a version arrived after a later one: {message}"));
            }
            let mut starts = (1..).zip(earlier.iter().rev());
            if starts.any(|(count, (_, from))| now - from + CLOCK_TOLERANCE < count * SECOND) {
                return Err(format!(
                    "a key exceeded its rate: {message} after {earlier:?}"
                ));
            }
            earlier.push((version, from));
        }
        if !pulled.is_empty() {
            let leases: Vec<_> = pulled.iter().map(|message| &message["lease_id"]).collect();
            let ack = Request::queue("POST", queue, "/settle").json(&json!({"ack": leases}));
            context.expect_ok(ack, &[]).await?;
        } else if is_sent.load(Ordering::Relaxed)
            && context.get(queue, "/stats").await?["backlog"] == 0
        {
            break;
        }
        sleep(RETRY_PAUSE).await;
    }
    match received
        .iter()
        .position(|key| key.last().is_none_or(|(last, _)| *last != VERSIONS))
    {
        Some(key) => Err(format!(
            "the last version of key {key} was never delivered: {:?}",
            received[key]
        )),
        None => Ok(()),
    }
}
