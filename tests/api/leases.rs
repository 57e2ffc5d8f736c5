//! Messages over HTTP while nodes die: clients repeat each request that broke, and every message is done once.
//! `TRELLIS_MESSAGES` says how many (`make soak`: 100,000), `TRELLIS_SEED` replays what the workers did.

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
    admin::ask_as,
    process::{Cluster, trellis_binary},
};
use trellis_tests::{get, wait_for};

/// How long a client goes on repeating one request.
const PATIENCE: Duration = Duration::from_secs(60);
/// Longer than any pause of the cluster, so that most leases are settled in time.
const LEASE_SECONDS: u64 = 8;
const WORKERS: usize = 6;

fn number(name: &str, default: usize) -> usize {
    let asked = env::var(name).ok().and_then(|text| text.parse().ok());
    asked.unwrap_or(default)
}

/// A client that goes to the next node whenever a request breaks.
struct Client<'a> {
    cluster: &'a Cluster,
    node: u16,
}

impl Client<'_> {
    /// The answer, and whether an earlier try may have been carried out, too.
    fn ask(&mut self, path: &str, key: Option<&str>, body: &Value) -> (Value, bool) {
        let (body, begin) = (body.to_string(), Instant::now());
        let mut repeated = false;
        loop {
            let address = self.cluster.api_address(self.node);
            let headers: Vec<_> = key
                .map(|key| ("Idempotency-Key", key))
                .into_iter()
                .collect();
            let path = format!("/v1/queues/jobs{path}");
            let answer = ask_as(
                address,
                "POST",
                &path,
                &headers,
                &body,
                Duration::from_secs(30),
            );
            let why = match answer {
                Ok(answer) if answer.status == 200 => {
                    return (serde_json::from_str(&answer.body).expect("JSON"), repeated);
                }
                Ok(answer) => {
                    assert_eq!(answer.status, 503, "{path}: {}", answer.body);
                    repeated |= answer.body.contains("outcome_unknown");
                    answer.body
                }
                Err(error) => {
                    repeated |= error.kind() != io::ErrorKind::ConnectionRefused;
                    error.to_string()
                }
            };
            assert!(
                begin.elapsed() < PATIENCE,
                "{path}: no answer for long; last: {why}"
            );
            self.node = (self.node + 1) % self.cluster.nodes();
            thread::sleep(Duration::from_millis(50));
        }
    }
}

/// What clients know of one message.
#[derive(Clone, Copy, Default)]
struct Known {
    /// The newest delivery that somebody was told of.
    attempt: u64,
    /// Settlements that were told to have taken effect.
    done: u32,
    /// Perhaps one more: the answer was lost, and the repeated request found nothing.
    perhaps: bool,
}

struct Ledger {
    messages: Vec<Mutex<Known>>,
    done: AtomicUsize,
}

impl Ledger {
    fn work(&self, cluster: &Cluster, worker: usize, seed: u64) {
        let mut chance = StdRng::seed_from_u64(seed + worker as u64);
        let mut client = Client {
            cluster,
            node: worker as u16 % cluster.nodes(),
        };
        let mut forgotten: Vec<(usize, String, u64)> = Vec::new();
        for pull in 0.. {
            if self.done.load(Ordering::Relaxed) >= self.messages.len() {
                return;
            }
            let key = format!("{worker}-{pull}");
            let max = chance.random_range(1..=100);
            // A short lease now and then ends before its work is settled.
            let timeout = if chance.random_bool(0.05) {
                1
            } else {
                LEASE_SECONDS
            };
            let wanted = json!({"max": max, "wait_s": 1, "timeout_s": timeout});
            let (pulled, _) = client.ask("/pull", Some(&key), &wanted);
            let mut held = std::mem::take(&mut forgotten);
            for message in pulled["messages"].as_array().expect("messages") {
                let number = message["body"].as_u64().expect("a number") as usize;
                let attempt = message["attempt"].as_u64().expect("an attempt");
                let mut known = self.messages[number].lock().expect("nobody panicked");
                known.attempt = known.attempt.max(attempt);
                drop(known);
                let lease = message["lease_id"].as_str().expect("a lease").to_owned();
                held.push((number, lease, attempt));
            }
            if timeout == 1 && !held.is_empty() {
                // Somebody else gets them meanwhile, perhaps.
                thread::sleep(Duration::from_millis(1_200));
            }
            let back = held
                .extract_if(.., |_| chance.random_bool(0.02))
                .collect::<Vec<_>>();
            let late = held
                .extract_if(.., |_| chance.random_bool(0.02))
                .collect::<Vec<_>>();
            held.truncate(100);
            self.settle(&mut client, &held, &back);
            forgotten = late;
        }
    }

    fn settle(
        &self,
        client: &mut Client<'_>,
        done: &[(usize, String, u64)],
        back: &[(usize, String, u64)],
    ) {
        let newest: HashMap<&str, u64> = done
            .iter()
            .map(|(number, lease, _)| {
                let known = self.messages[*number].lock().expect("nobody panicked");
                (&**lease, known.attempt)
            })
            .collect();
        let leases = |of: &[(usize, String, u64)]| -> Vec<String> {
            of.iter().map(|(_, lease, _)| lease.clone()).collect()
        };
        let release = leases(back)
            .into_iter()
            .map(|lease| json!({ "lease_id": lease }));
        let release: Vec<_> = release.take(100 - done.len()).collect();
        let outcomes = json!({"ack": leases(done), "release": release});
        let (said, repeated) = client.ask("/settle", None, &outcomes);
        for (number, lease, attempt) in done {
            let mut known = self.messages[*number].lock().expect("nobody panicked");
            let had_been_done = known.done > 0 || known.perhaps;
            match said["results"][lease]["status"].as_str() {
                Some("done") => {
                    let newest = newest[&**lease];
                    assert!(
                        *attempt >= newest,
                        "{lease} was honoured after attempt {newest}"
                    );
                    known.done += 1;
                }
                Some("unknown") if repeated => known.perhaps = true,
                Some("unknown" | "stale") => {}
                _ => panic!("{lease}: {said}"),
            }
            if !had_been_done && (known.done > 0 || known.perhaps) {
                self.done.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Kills one node after the other, each when all are ready.
fn kill_on(cluster: &Cluster, is_over: &AtomicBool, seed: u64) -> usize {
    let mut chance = StdRng::seed_from_u64(seed);
    let mut killed = 0;
    while !is_over.load(Ordering::Relaxed) {
        let node = chance.random_range(0..cluster.nodes());
        cluster.kill(node).expect("it runs");
        killed += 1;
        wait_for("all nodes", || {
            let all = (0..cluster.nodes()).map(|node| get(cluster.admin_address(node), "/readyz"));
            all.collect::<io::Result<Vec<_>>>()
                .map_err(|error| error.to_string())
        });
    }
    killed
}

#[test]
fn each_message_is_done_once_while_nodes_die() {
    let messages = number("TRELLIS_MESSAGES", 2_000);
    let seed = number("TRELLIS_SEED", 1) as u64;
    println!("TRELLIS_MESSAGES={messages} TRELLIS_SEED={seed}");
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start_reviving(&binary, 3).expect("a cluster");
    let settings = json!({"max_retries": null, "retry_delay_s": 0}).to_string();
    let address = cluster.api_address(0);
    let made = ask_as(address, "PUT", "/v1/queues/jobs", &[], &settings, PATIENCE);
    assert_eq!(made.expect("an answer").status, 200);

    let ledger = Ledger {
        messages: (0..messages).map(|_| Mutex::default()).collect(),
        done: AtomicUsize::new(0),
    };
    let is_over = AtomicBool::new(false);
    let begin = Instant::now();
    let killed = thread::scope(|scope| {
        let killing = scope.spawn(|| kill_on(&cluster, &is_over, seed));
        let sending = scope.spawn(|| {
            let mut client = Client {
                cluster: &cluster,
                node: 0,
            };
            for first in (0..messages).step_by(50) {
                let batch = first..messages.min(first + 50);
                let batch: Vec<_> = batch.map(|number| json!({ "body": number })).collect();
                let (said, _) = client.ask(
                    "/messages",
                    Some(&format!("s-{first}")),
                    &json!({ "messages": batch }),
                );
                assert_eq!(
                    (&said["refused"], &said["duplicates"]),
                    (&json!(0), &json!(0)),
                    "{said}"
                );
            }
        });
        let ledger = &ledger;
        let cluster = &cluster;
        let working: Vec<_> = (0..WORKERS)
            .map(|worker| scope.spawn(move || ledger.work(cluster, worker, seed)))
            .collect();
        let worked: Vec<_> = working
            .into_iter()
            .map(thread::ScopedJoinHandle::join)
            .collect();
        is_over.store(true, Ordering::Relaxed);
        let killed = killing.join();
        sending.join().expect("all were sent");
        worked
            .into_iter()
            .for_each(|worked| worked.expect("a worker"));
        killed.expect("nodes came back")
    });
    println!(
        "{messages} messages, {killed} nodes killed, {:.1} s",
        begin.elapsed().as_secs_f32()
    );

    for (number, known) in ledger.messages.iter().enumerate() {
        let known = *known.lock().expect("nobody panicked");
        assert!(known.done <= 1, "{number} was done {} times", known.done);
        assert!(known.done == 1 || known.perhaps, "{number} was never done");
    }
    let stats = ask_as(
        cluster.api_address(1),
        "GET",
        "/v1/queues/jobs/stats",
        &[],
        "",
        PATIENCE,
    );
    let stats: Value = serde_json::from_str(&stats.expect("an answer").body).expect("JSON");
    let totals = &stats["totals"];
    assert_eq!(
        (&totals["sent"], &totals["done"], &stats["backlog"]),
        (&json!(messages), &json!(messages), &json!(0))
    );
}
