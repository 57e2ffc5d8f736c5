//! Experiments that run every administrative operation on one large backlog.
//!
//! A tenth of the backlog is delayed and a tenth is buried, so that bulk operations have parts to
//! act on. The backlog is filled once and drained in full. Its backup then provides a second copy
//! for the operations that destroy messages.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use serde_json::json;
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::bulk::{consume_many, open_tube, put, put_many};
use super::cluster::{Cluster, wait_until};
use super::context::ExperimentContext;
use super::operator::Operator;
use super::progress::Progress;
use super::verdict::{Verdict, format_bytes};
use crate::api::{Api, BATCH_MESSAGES_MAX, in_parallel};
use crate::client::Client;
use crate::drive::random_body;
use crate::servers::{api_address, read_metric};

const BODY_BYTES: usize = 200;
/// Bodies repeat after this many, which is too far apart for the store or a backup to compress.
const DISTINCT_BODIES: usize = 100_000;
const MESSAGES_PER_KEY: usize = 3;
/// The delay of every tenth job. It is longer than the benchmark takes.
const LONG_DELAY_SECONDS: u32 = 36_000;
/// The longest wait for disk space to return, or for messages to expire.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(300);
/// The disk space that a node's log may keep, whatever the backlog was.
const LOG_BYTES_PER_NODE: u64 = 512 << 20;

const READS: &[&str] = &[
    "status",
    "member list",
    "upgrade check",
    "tubes list --sort oldest",
    "queues list",
    "queues stats backlog",
    "queues stats backlog --range 24h",
    "queues workers",
    "queues show 1",
    "queues messages backlog",
    "queues messages backlog --state delayed",
    "queues messages backlog --key absent",
    "queues messages backlog --label absent=1",
    "queues search backlog --key absent",
    "queues search backlog --text absent",
    "queues dead-letters backlog --error absent",
    "queues causes backlog",
    "queues purge backlog --dry-run",
    "queues purge backlog --label absent=1 --dry-run",
    "queues delete backlog --dry-run",
];
const API_READS: &[&str] = &["queues/backlog/keys", "in-flight", "usage", "cluster"];

/// Flags of `queues set`. Each setting is turned off again, and none discards a message.
const SETTINGS: &[&str] = &[
    "--retention 7d --dry-run",
    "--retention 7d",
    "--retention 6d",
    "--retention unlimited",
    "--per-key-fair",
    "--per-key-fair=false",
    "--per-key-concurrency 5",
    "--per-key-concurrency 1",
    "--per-key-concurrency unlimited",
    "--per-key-ordered",
    "--per-key-ordered=false",
    "--rate 10/s --concurrency 4",
    "--rate unlimited --concurrency unlimited",
    "--max-messages 1000 --max-bytes 1MiB --ops-per-day 1000 --closed",
    "--max-messages unlimited --max-bytes unlimited --ops-per-day unlimited --closed=false",
    "--max-retries 5 --retry-delay 1 --processing-timeout 60",
];

/// Other commands that keep all messages.
const MAINTENANCE: &[&str] = &[
    "queues pause backlog",
    "queues resume backlog",
    "outgoing pause",
    // Nothing is sent while outgoing traffic is paused.
    "webhooks set backlog --url http://127.0.0.1:1/",
    "webhooks remove backlog",
    "queues set backlog --concurrency unlimited",
    "outgoing resume",
    "snapshot",
    "member transfer-leader",
    "backup save backup.trellis",
    "backup verify backup.trellis",
];

/// The commands for the restored backlog. They leave the tenth that was delayed ready in `other`.
const BULK_CHANGES: &[&str] = &[
    "queues set backlog --max-retries 0 --dead-letter-queue failed --create-dead-letter-queue",
    "queues set backlog --history 24h",
    "queues purge backlog --state dead --yes",
    "queues search backlog --state finished --text absent",
    "queues resend backlog --state deleted --key absent --dry-run",
    "queues set backlog --history off --yes",
    "queues create other",
    "queues move backlog --to other --state delayed --yes",
    "queues retry other --state delayed --include-scheduled --yes",
];

/// Starts with `--jobs` jobs in a plain tube, which is then converted to a queue.
pub(super) fn plain_jobs(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let count = context.args.jobs;
    run(context, count, "jobs", |operator, tube| {
        let (bodies, next) = (Bodies::new(), AtomicUsize::new(0));
        operator.observe("fill", |cluster, _| {
            put_many(&cluster.targets(), tube, count, || {
                let number = next.fetch_add(1, Ordering::Relaxed);
                put(delay(number), &bodies.get(number))
            })
        });
        operator.commands(&[
            "tubes list",
            "tubes jobs backlog --state delayed",
            "tubes clear backlog --dry-run",
            "queues set backlog --retention 7d --dry-run",
        ]);
        operator.observe("convert the tube to a queue", |cluster, leader| {
            cluster.run_cli(leader, "queues set backlog --max-retries 3 --yes")
        });
    })
}

/// Starts with three keyed messages for every ten of `--jobs`, which take about as much memory.
pub(super) fn keyed_messages(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let count = context.args.jobs * 3 / 10;
    run(context, count, "keyed messages", |operator, _| {
        operator.commands(&["queues create backlog"]);
        operator.observe("fill", |_, leader| send_keyed(leader, count as usize));
    })
}

fn run(
    context: &ExperimentContext,
    count: u64,
    noun: &str,
    fill: impl FnOnce(&mut Operator, &TubeName),
) -> anyhow::Result<Vec<Verdict>> {
    let tube = TubeName::parse(b"backlog")?;
    let mut operator = Operator {
        cluster: context.start_cluster("backlog", &["push_allow=127.0.0.1/32"])?,
        label: format!("{count} {noun}"),
        verdicts: Vec::new(),
    };
    fill(&mut operator, &tube);
    operator.observe("bury a tenth", |cluster, _| {
        consume_many(&cluster.targets(), &tube, count / 10, bury)
    });
    inspect(&mut operator, &tube);
    for flags in SETTINGS {
        operator.commands(&[&format!("queues set backlog {flags} --yes")]);
    }
    operator.commands(MAINTENANCE);
    operator.cluster.stop();
    operator.time("restart all nodes", Cluster::start_nodes);
    drain(&mut operator, &tube, count);
    restore_and_destroy(&mut operator, &tube, count);
    Ok(operator.verdicts)
}

fn inspect(operator: &mut Operator, tube: &TubeName) {
    operator.commands(READS);
    operator.requests(API_READS);
    operator.observe("GET /metrics", |_, leader| {
        read_metric(leader, "trellis_raft_term")
    });
    operator.observe("stats, list-tubes, peek and pause-tube", |_, leader| {
        let requests = [
            Request::Stats,
            Request::StatsTube(tube.clone()),
            Request::ListTubes,
            Request::PeekReady,
            Request::PeekDelayed,
            Request::PeekBuried,
            Request::PauseTube {
                tube: tube.clone(),
                delay: Seconds(1),
            },
        ];
        open_tube(leader, tube)?.pipeline(requests, |reply| {
            let is_expected = matches!(reply, Reply::Ok(_) | Reply::Found { .. } | Reply::Paused);
            ensure!(is_expected, "unexpected reply {reply:?}");
            Ok(())
        })
    });
}

/// Makes all jobs ready, consumes them, and waits for their disk space.
fn drain(operator: &mut Operator, tube: &TubeName, count: u64) {
    operator.commands(&["queues retry backlog --yes"]);
    operator.observe("kick the delayed tenth", |_, leader| {
        let reply = open_tube(leader, tube)?.round_trip(Request::Kick { bound: u32::MAX })?;
        ensure!(matches!(reply, Reply::Kicked(1..)), "kick: {reply:?}");
        Ok(())
    });
    let full = operator.cluster.disk_bytes();
    operator.observe("drain", |cluster, _| {
        consume_many(&cluster.targets(), tube, count, Request::Delete)
    });
    let drained = operator.cluster.disk_bytes();
    let goal = full / 10 + LOG_BYTES_PER_NODE * u64::from(operator.cluster.nodes());
    let format = |bytes: u64| format_bytes(bytes as f64);
    let name = format!("disk use falls to {} after the drain", format(goal));
    operator.observe(&name, |cluster, _| {
        wait_until("disk space returns", BACKGROUND_TIMEOUT, || {
            let used = cluster.disk_bytes();
            Ok((used <= goal).then_some(()).ok_or_else(|| format(used)))
        })
    });
    let sizes = [full, drained, operator.cluster.disk_bytes()].map(format);
    let name = "disk use of all nodes when full, when drained, and after that wait";
    operator.record(name, sizes.join(", "), Ok(()));
}

fn restore_and_destroy(operator: &mut Operator, tube: &TubeName, count: u64) {
    operator.cluster.stop();
    operator.time("restore the first node", |cluster| {
        cluster.restore("backup.trellis")
    });
    operator.time("start it and two empty nodes", Cluster::start_nodes);
    operator.commands(BULK_CHANGES);
    operator.observe("expire a tenth with --retention 1s", |cluster, leader| {
        cluster.run_cli(leader, "queues set other --retention 1s --yes")?;
        wait_for_ready(leader, "other", 0)
    });
    operator.observe("dead-letter a tenth", |cluster, leader| {
        consume_many(&cluster.targets(), tube, count / 10, release)?;
        wait_for_ready(leader, "failed", count / 10)
    });
    operator.commands(&["queues redrive failed --yes", "queues delete backlog --yes"]);
}

fn wait_for_ready(node: &str, queue: &str, expected: u64) -> anyhow::Result<Duration> {
    let (mut client, tube) = (Client::open(node)?, TubeName::parse(queue.as_bytes())?);
    let description = format!("{expected} ready messages in {queue}");
    wait_until(&description, BACKGROUND_TIMEOUT, || {
        let ready = client.stat(Some(&tube), "current-jobs-ready")?;
        Ok((ready == expected).then_some(()).ok_or(ready.to_string()))
    })
}

/// A queue counts a release as a failure.
fn release(job: JobId) -> Request {
    Request::Release {
        job,
        priority: Priority(1024),
        delay: Seconds(0),
    }
}

fn bury(job: JobId) -> Request {
    let priority = Priority(1024);
    Request::Bury { job, priority }
}

fn send_keyed(node: &str, count: usize) -> anyhow::Result<()> {
    let (api, bodies) = (Api::new(&api_address(node)?), Bodies::new());
    let progress = Progress::new(count as u64, "messages sent");
    in_parallel(count.div_ceil(BATCH_MESSAGES_MAX), |batch| {
        let numbers = (batch * BATCH_MESSAGES_MAX..count).take(BATCH_MESSAGES_MAX);
        let message = |number| {
            let key = format!("key-{}", number % count.div_ceil(MESSAGES_PER_KEY));
            let body = bodies.get(number);
            json!({"key": key, "body": String::from_utf8_lossy(&body), "delay_s": delay(number)})
        };
        let messages: Vec<_> = numbers.map(message).collect();
        let request = json!({"messages": messages}).to_string();
        let sent = api.call("POST", "queues/backlog/messages", &request)?;
        ensure!(sent["refused"] == 0, "{} were refused", sent["refused"]);
        progress.add(messages.len() as u64);
        Ok(())
    })
}

fn delay(number: usize) -> u32 {
    if number % 10 == 9 {
        LONG_DELAY_SECONDS
    } else {
        0
    }
}

/// Random letters, which are valid in JSON too. They are capitals, so that no search matches them.
struct Bodies(Bytes);

impl Bodies {
    fn new() -> Self {
        let random = random_body(DISTINCT_BODIES * BODY_BYTES);
        Self(random.iter().map(|byte| b'A' + byte % 26).collect())
    }

    fn get(&self, number: usize) -> Bytes {
        let start = number % DISTINCT_BODIES * BODY_BYTES;
        self.0.slice(start..start + BODY_BYTES)
    }
}
