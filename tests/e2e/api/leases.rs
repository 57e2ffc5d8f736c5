//! Sends and processes messages over HTTP while nodes are killed. Clients retry each failed
//! request, and every message must be acknowledged exactly once.
//!
//! `TRELLIS_MESSAGES` sets the number of messages (100,000 in `tests/run soak`). `TRELLIS_SEED`
//! seeds the workers' choices and the order of the kills.

use std::{
    collections::HashMap,
    env, io,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use trellis_testkit::{
    admin::{get, http_request_with_headers},
    process::{Cluster, Timers},
    wait_until,
};

/// How long a client keeps retrying one request.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a failover normally takes, so that most leases are settled in time.
const LEASE_SECONDS: u64 = 8;
const WORKERS: usize = 6;

fn env_or(name: &str, default: usize) -> usize {
    let value = env::var(name).ok().and_then(|text| text.parse().ok());
    value.unwrap_or(default)
}

/// A client that moves to the next node whenever a request fails.
struct Client<'a> {
    cluster: &'a Cluster,
    node: u16,
}

impl Client<'_> {
    /// Retries until the request succeeds. Returns the response, and whether an earlier attempt may
    /// also have taken effect.
    fn post_with_retries(&mut self, path: &str, key: Option<&str>, body: &Value) -> (Value, bool) {
        let (body, started_at) = (body.to_string(), Instant::now());
        let mut maybe_applied = false;
        loop {
            let address = self.cluster.api_address(self.node);
            let headers: Vec<_> = key
                .map(|key| ("Idempotency-Key", key))
                .into_iter()
                .collect();
            let path = format!("/v1/queues/jobs{path}");
            let response = http_request_with_headers(
                address,
                "POST",
                &path,
                &headers,
                &body,
                Duration::from_secs(30),
            );
            let error_text = match response {
                Ok(response) if response.status == 200 => {
                    return (
                        serde_json::from_str(&response.body).expect("JSON"),
                        maybe_applied,
                    );
                }
                Ok(response) => {
                    assert_eq!(response.status, 503, "{path}: {}", response.body);
                    maybe_applied |= response.body.contains("outcome_unknown");
                    response.body
                }
                Err(error) => {
                    maybe_applied |= error.kind() != io::ErrorKind::ConnectionRefused;
                    error.to_string()
                }
            };
            assert!(
                started_at.elapsed() < TIMEOUT,
                "{path}: timed out; last error: {error_text}"
            );
            self.node = (self.node + 1) % self.cluster.nodes();
            thread::sleep(Duration::from_millis(50));
        }
    }
}

/// What the workers have observed about one message.
#[derive(Clone, Copy, Default)]
struct MessageState {
    /// The highest attempt number that was delivered to a worker.
    attempt: u64,
    /// The number of acknowledgements that the cluster confirmed.
    acks: u32,
    /// An acknowledgement may have taken effect unconfirmed: its response was lost, and the retry
    /// no longer found the message.
    maybe_done: bool,
}

struct Ledger {
    messages: Vec<Mutex<MessageState>>,
    /// The number of messages that are done, or may be.
    done: AtomicUsize,
}

impl Ledger {
    fn work(&self, cluster: &Cluster, worker: usize, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed + worker as u64);
        let mut client = Client {
            cluster,
            node: worker as u16 % cluster.nodes(),
        };
        let mut deferred: Vec<(usize, String, u64)> = Vec::new();
        for pull in 0.. {
            if self.done.load(Ordering::Relaxed) >= self.messages.len() {
                return;
            }
            let key = format!("{worker}-{pull}");
            let max = random.random_range(1..=100);
            // Occasionally take a short lease, which expires before the worker settles it.
            let timeout = if random.random_bool(0.05) {
                1
            } else {
                LEASE_SECONDS
            };
            let options = json!({"max": max, "wait_s": 1, "timeout_s": timeout});
            let (pulled, _) = client.post_with_retries("/pull", Some(&key), &options);
            let mut to_ack = std::mem::take(&mut deferred);
            for message in pulled["messages"].as_array().expect("messages") {
                let number = message["body"].as_u64().expect("a number") as usize;
                let attempt = message["attempt"].as_u64().expect("an attempt");
                let mut state = self.messages[number]
                    .lock()
                    .expect("the lock is not poisoned");
                state.attempt = state.attempt.max(attempt);
                drop(state);
                let lease = message["lease_id"].as_str().expect("a lease").to_owned();
                to_ack.push((number, lease, attempt));
            }
            if timeout == 1 && !to_ack.is_empty() {
                // Let the lease expire. Another worker may receive the messages meanwhile.
                thread::sleep(Duration::from_millis(1_200));
            }
            // Release about 2% of the messages, and defer another 2% to the next iteration.
            let to_release = to_ack
                .extract_if(.., |_| random.random_bool(0.02))
                .collect::<Vec<_>>();
            let late = to_ack
                .extract_if(.., |_| random.random_bool(0.02))
                .collect::<Vec<_>>();
            to_ack.truncate(100);
            self.settle(&mut client, &to_ack, &to_release);
            deferred = late;
        }
    }

    fn settle(
        &self,
        client: &mut Client<'_>,
        to_ack: &[(usize, String, u64)],
        to_release: &[(usize, String, u64)],
    ) {
        let newest: HashMap<&str, u64> = to_ack
            .iter()
            .map(|(number, lease, _)| {
                let state = self.messages[*number]
                    .lock()
                    .expect("the lock is not poisoned");
                (&**lease, state.attempt)
            })
            .collect();
        let leases = |deliveries: &[(usize, String, u64)]| -> Vec<String> {
            deliveries
                .iter()
                .map(|(_, lease, _)| lease.clone())
                .collect()
        };
        let release = leases(to_release)
            .into_iter()
            .map(|lease| json!({ "lease_id": lease }));
        let release: Vec<_> = release.take(100 - to_ack.len()).collect();
        let outcomes = json!({"ack": leases(to_ack), "release": release});
        let (response, maybe_applied) = client.post_with_retries("/settle", None, &outcomes);
        for (number, lease, attempt) in to_ack {
            let mut state = self.messages[*number]
                .lock()
                .expect("the lock is not poisoned");
            let had_been_done = state.acks > 0 || state.maybe_done;
            match response["results"][lease]["status"].as_str() {
                Some("done") => {
                    let newest = newest[&**lease];
                    assert!(
                        *attempt >= newest,
                        "{lease} was honored after attempt {newest}"
                    );
                    state.acks += 1;
                }
                Some("unknown") if maybe_applied => state.maybe_done = true,
                Some("unknown" | "stale") => {}
                _ => panic!("{lease}: {response}"),
            }
            if !had_been_done && (state.acks > 0 || state.maybe_done) {
                self.done.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Kills one random node at a time until `should_stop` is set, and waits for all nodes to be ready
/// after each kill. Returns the number of kills.
fn kill_nodes_until(cluster: &Cluster, should_stop: &AtomicBool, seed: u64) -> usize {
    let mut random = StdRng::seed_from_u64(seed);
    let mut killed = 0;
    while !should_stop.load(Ordering::Relaxed) {
        let node = random.random_range(0..cluster.nodes());
        cluster.kill(node).expect("it runs");
        killed += 1;
        wait_until("all nodes to be ready", || {
            let all = (0..cluster.nodes()).map(|node| get(cluster.admin_address(node), "/readyz"));
            all.collect::<io::Result<Vec<_>>>()
                .map_err(|error| error.to_string())
        });
    }
    killed
}

#[test]
fn each_message_is_done_once_while_nodes_die() {
    let messages = env_or("TRELLIS_MESSAGES", 2_000);
    let seed = env_or("TRELLIS_SEED", 1) as u64;
    println!("TRELLIS_MESSAGES={messages} TRELLIS_SEED={seed}");
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .auto_restart()
        .start()
        .expect("a cluster");
    let settings = json!({"max_retries": null, "retry_delay_s": 0}).to_string();
    let address = cluster.api_address(0);
    let created =
        http_request_with_headers(address, "PUT", "/v1/queues/jobs", &[], &settings, TIMEOUT);
    assert_eq!(created.expect("a response").status, 200);

    let ledger = Ledger {
        messages: (0..messages).map(|_| Mutex::default()).collect(),
        done: AtomicUsize::new(0),
    };
    let should_stop = AtomicBool::new(false);
    let started_at = Instant::now();
    let killed = thread::scope(|scope| {
        let killer = scope.spawn(|| kill_nodes_until(&cluster, &should_stop, seed));
        let producer = scope.spawn(|| {
            let mut client = Client {
                cluster: &cluster,
                node: 0,
            };
            for first in (0..messages).step_by(50) {
                let batch = first..messages.min(first + 50);
                let batch: Vec<_> = batch.map(|number| json!({ "body": number })).collect();
                let (response, _) = client.post_with_retries(
                    "/messages",
                    Some(&format!("s-{first}")),
                    &json!({ "messages": batch }),
                );
                assert_eq!(
                    (&response["refused"], &response["duplicates"]),
                    (&json!(0), &json!(0)),
                    "{response}"
                );
            }
        });
        let ledger = &ledger;
        let cluster = &cluster;
        let workers: Vec<_> = (0..WORKERS)
            .map(|worker| scope.spawn(move || ledger.work(cluster, worker, seed)))
            .collect();
        let outcome: Vec<_> = workers
            .into_iter()
            .map(thread::ScopedJoinHandle::join)
            .collect();
        should_stop.store(true, Ordering::Relaxed);
        let killed = killer.join();
        producer.join().expect("all were sent");
        outcome
            .into_iter()
            .for_each(|outcome| outcome.expect("a worker"));
        killed.expect("the nodes restart")
    });
    println!(
        "{messages} messages, {killed} nodes killed, {:.1} s",
        started_at.elapsed().as_secs_f32()
    );

    for (number, state) in ledger.messages.iter().enumerate() {
        let state = *state.lock().expect("the lock is not poisoned");
        assert!(state.acks <= 1, "{number} was done {} times", state.acks);
        assert!(
            state.acks == 1 || state.maybe_done,
            "{number} was never done"
        );
    }
    let stats = http_request_with_headers(
        cluster.api_address(1),
        "GET",
        "/v1/queues/jobs/stats",
        &[],
        "",
        TIMEOUT,
    );
    let stats: Value = serde_json::from_str(&stats.expect("a response").body).expect("JSON");
    let totals = &stats["totals"];
    assert_eq!(
        (&totals["sent"], &totals["done"], &stats["backlog"]),
        (&json!(messages), &json!(messages), &json!(0))
    );
}
