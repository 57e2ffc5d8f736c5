//! Checks the delays of debounced jobs and the limit on messages per key, with puts and HTTP sends.
//!
//! Jobs with the same deduplication ID are *versions* of one job. No version may be delivered
//! before the earliest due time among them. The last accepted version must be delivered, even if
//! its ordered key also has a job that is not due until after the run.

use std::{collections::BTreeMap, sync::OnceLock};

use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::history::{Nanos, SECOND, managed::Event};
use trellis_wire::beanstalk::Reply;

use super::{
    Environment,
    context::{RETRY_PAUSE, ScenarioContext},
    http::{Request, messages, number},
    keys::CLOCK_TOLERANCE,
    producer::put_once,
};

const KEY_MESSAGES_MAX: usize = 3;
/// A delay that outlasts every run.
const NEVER_S: u32 = 30 * 86_400;
/// The key, deduplication ID and delay in seconds of each job to submit. Jobs with the same ID are
/// versions of one job, and the array index serves as the version number.
const JOBS: [(&str, u32, u32); 10] = [
    ("ordered", 0, 3),
    ("ordered", 1, NEVER_S),
    ("ordered", 0, 3),
    ("debounced", 2, 5),
    ("debounced", 2, 4),
    ("debounced", 2, NEVER_S),
    ("capped", 3, NEVER_S),
    ("capped", 4, NEVER_S),
    ("capped", 5, NEVER_S),
    ("capped", 6, NEVER_S),
];

/// Maps a deduplication ID to the index in [`JOBS`] of one job that has this ID.
type Versions = BTreeMap<u32, u32>;

pub(super) fn settings() -> Value {
    json!({
        "max_retries": null,
        "retry_delay_s": 0,
        "processing_timeout_s": 3,
        "per_key": {"ordered": true, "fair": true, "max_messages": KEY_MESSAGES_MAX},
        "from_body": {"key": ["/key"], "dedup": {"id": ["/id"], "max_wait_s": 1}},
    })
}

/// Submits [`JOBS`], and checks that deduplication neither delivers a delayed job early nor loses
/// its latest version. `queue` must be empty, be configured with [`settings`], and have no other
/// clients.
pub(super) async fn run<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
) -> Result<(), String> {
    context.record(Event::UnplannedSends {
        messages: JOBS.len() as u64,
    });
    let expected = OnceLock::new();
    let producing = async {
        let versions = produce(context, queue).await?;
        expected.get_or_init(|| versions);
        Ok(())
    };
    tokio::try_join!(biased; producing, consume(context, queue, &expected)).map(drop)
}

/// Submits [`JOBS`], and returns the index of each job that must be delivered, by deduplication ID.
/// A later job with the same ID may be delivered instead.
async fn produce<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
) -> Result<Versions, String> {
    let (mut expected, mut capped) = (Versions::new(), 0);
    let mut earliest_by_id = BTreeMap::new();
    for (version, (key, id, delay_s)) in (0..).zip(JOBS) {
        let earliest = earliest_by_id.entry(id).or_insert(Nanos::MAX);
        *earliest = (context.shared.now() + u64::from(delay_s) * SECOND).min(*earliest);
        let body = json!({"key": key, "id": id, "version": version, "earliest": earliest});
        // Use a beanstalkd `put` only for the last job with each deduplication ID. A put that gets
        // no reply may take effect at any later time, and could otherwise replace a newer job.
        let is_last = JOBS[version as usize + 1..].iter().all(|job| job.1 != id);
        let is_accepted = if is_last {
            let reply = put_once(context, queue, 0, delay_s, body.to_string()).await;
            matches!(reply, Some(Reply::Inserted(_)))
        } else {
            let send = Request::queue("POST", queue, "/messages")
                .header("idempotency-key", &version.to_string())
                .json(&json!({"body": body, "delay_s": delay_s}));
            context.expect_ok(send, &[]).await?;
            true
        };
        capped += usize::from(is_accepted && key == "capped");
        if is_accepted && delay_s != NEVER_S {
            expected.insert(id, version);
        }
    }
    if capped > KEY_MESSAGES_MAX {
        return Err(format!("a key exceeded its cap with {capped} messages"));
    }
    Ok(expected)
}

async fn consume<P: Environment>(
    context: &ScenarioContext<P>,
    queue: &str,
    expected: &OnceLock<Versions>,
) -> Result<(), String> {
    let mut received = Versions::new();
    loop {
        let pull = Request::queue("POST", queue, "/pull").json(&json!({"wait_s": 1}));
        let response = context.expect_ok(pull, &[]).await?.body;
        for message in messages(&response) {
            let (body, now) = (&message["body"], context.shared.now());
            if body["earliest"]
                .as_u64()
                .is_none_or(|earliest| now + CLOCK_TOLERANCE < earliest)
            {
                return Err(format!("a job started early, at {now}: {message}"));
            }
            received.extend(number(&body["id"]).zip(number(&body["version"])));
            let ack = json!({"ack": [message["lease_id"]]});
            context
                .expect_ok(Request::queue("POST", queue, "/settle").json(&ack), &[])
                .await?;
        }
        let has_arrived = |(id, version)| received.get(id) >= Some(version);
        if expected
            .get()
            .is_some_and(|versions| versions.iter().all(has_arrived))
        {
            return Ok(());
        }
        sleep(RETRY_PAUSE).await;
    }
}
