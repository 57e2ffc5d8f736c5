//! Measures webhook throughput and latency. The queues are set up through the HTTP API.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;

use crate::api::{Api, BATCH_MESSAGES_MAX, in_parallel};
use crate::drive::{random_body, send_body};
use crate::measurement::median;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The longest wait for a single webhook, or for the first tenth of a backlog to drain.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before each message of the latency measurement, which lets the cluster become idle.
const IDLE_PAUSE: Duration = Duration::from_millis(10);

/// The messages to queue up before webhook delivery starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    pub(super) queues: usize,
    pub(super) messages: usize,
    pub(super) body_bytes: usize,
    /// The webhook concurrency of each queue, or `None` for the server's default.
    pub(super) concurrency: Option<u32>,
}

impl Api {
    fn create_webhook(
        &self,
        queue: &str,
        receiver: &str,
        concurrency: Option<u32>,
    ) -> anyhow::Result<()> {
        let mut consumer = json!({"kind": "url", "url": format!("http://{receiver}/")});
        if let Some(concurrency) = concurrency {
            consumer["concurrency"] = concurrency.into();
        }
        self.call("PUT", &format!("queues/{queue}"), "{}")?;
        self.call(
            "PUT",
            &format!("queues/{queue}/consumer"),
            &consumer.to_string(),
        )?;
        Ok(())
    }

    /// Pauses outgoing traffic, then creates the queues and fills them. Returns the number of
    /// messages sent, which is rounded up to equal, whole batches per queue.
    fn fill(&self, backlog: Backlog, receiver: &str) -> anyhow::Result<usize> {
        self.call("POST", "outgoing/pause", "")?;
        let per_queue = backlog.messages.div_ceil(backlog.queues);
        let batch = per_queue.min(BATCH_MESSAGES_MAX);
        let sends = per_queue.div_ceil(batch) * backlog.queues;
        let messages = send_body(&random_body(backlog.body_bytes), batch);
        in_parallel(backlog.queues, |number| {
            self.create_webhook(&format!("hooks-{number}"), receiver, backlog.concurrency)
        })?;
        in_parallel(sends, |number| {
            let path = format!("queues/hooks-{}/messages", number % backlog.queues);
            self.call("POST", &path, &messages).map(drop)
        })?;
        Ok(sends * batch)
    }
}

/// Returns the number of jobs in all tubes and states, from the beanstalkd `stats` command.
fn count_jobs(connection: &mut BufReader<TcpStream>) -> anyhow::Result<usize> {
    connection.get_mut().write_all(b"stats\r\n")?;
    let mut header = String::new();
    connection.read_line(&mut header)?;
    let length = header.trim().strip_prefix("OK ");
    let length: usize = length
        .with_context(|| format!("stats: {header}"))?
        .parse()?;
    let mut text = vec![0; length + 2];
    connection.read_exact(&mut text)?;
    let text = String::from_utf8(text)?;
    let counts = text.lines().filter_map(|line| {
        let (state, count) = line.strip_prefix("current-jobs-")?.split_once(": ")?;
        (state != "urgent").then(|| count.trim().parse::<usize>())
    });
    Ok(counts.sum::<Result<usize, _>>()?)
}

/// Fills queues with a backlog, and returns the deliveries per second while it drains to
/// `receiver`.
///
/// The first and last tenth of the backlog are not measured, and the measurement ends after `limit`
/// at the latest. The remaining messages are counted through `beanstalk_address`.
pub(super) fn drain_rate(
    api: &Api,
    beanstalk_address: &str,
    receiver: &str,
    backlog: Backlog,
    limit: Duration,
) -> anyhow::Result<f64> {
    let total = api.fill(backlog, receiver)?;
    let mut connection = BufReader::new(TcpStream::connect(beanstalk_address)?);
    let mut wait_for = |jobs: usize, limit: Duration| -> anyhow::Result<(usize, Instant)> {
        let deadline = Instant::now() + limit;
        loop {
            sleep(POLL_INTERVAL);
            let (remaining, now) = (count_jobs(&mut connection)?, Instant::now());
            if remaining <= jobs || now >= deadline {
                return Ok((remaining, now));
            }
        }
    };
    api.call("POST", "outgoing/resume", "")?;
    let (remaining_at_start, start) = wait_for(total - total / 10, TIMEOUT)?;
    let (remaining_at_end, end) = wait_for(total / 10, limit)?;
    ensure!(
        remaining_at_end < remaining_at_start,
        "{remaining_at_start} of {total} messages were left at the start of the measurement, and as many at its end"
    );
    // A message that is dropped after failed deliveries also leaves the backlog. Check every queue
    // for such failures.
    in_parallel(backlog.queues, |number| {
        let totals = &api.call("GET", &format!("queues/hooks-{number}/stats"), "")?["totals"];
        ensure!(
            totals["failed"] == 0,
            "deliveries from hooks-{number} failed: {totals}"
        );
        Ok(())
    })?;
    Ok((remaining_at_start - remaining_at_end) as f64 / (end - start).as_secs_f64())
}

/// Returns the median time from the start of a send until its webhook arrives, in microseconds.
/// Messages are sent one at a time to an otherwise idle cluster.
pub(super) fn single_webhook_latency(
    api: &Api,
    body_bytes: usize,
    duration: Duration,
) -> anyhow::Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    api.create_webhook("lone", &listener.local_addr()?.to_string(), None)?;
    let (sender, arrivals) = mpsc::channel();
    // This thread accepts connections until the process exits.
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let sender = sender.clone();
            thread::spawn(move || receive_webhooks(stream, &sender));
        }
    });
    let message = send_body(&random_body(body_bytes), 1);
    let deliver = || -> anyhow::Result<f64> {
        sleep(IDLE_PAUSE);
        let start = Instant::now();
        api.call("POST", "queues/lone/messages", &message)?;
        let arrival = arrivals
            .recv_timeout(TIMEOUT)
            .context("no webhook arrived")?;
        Ok((arrival - start).as_secs_f64() * 1e6)
    };
    // Discard the first delivery, which includes the time until a node notices the new consumer.
    deliver()?;
    let (mut latencies, deadline) = (vec![deliver()?], Instant::now() + duration);
    while Instant::now() < deadline {
        latencies.push(deliver()?);
    }
    Ok(median(latencies))
}

/// Reports the arrival time of each request on a connection, and responds with 204.
fn receive_webhooks(stream: TcpStream, arrivals: &mpsc::Sender<Instant>) -> anyhow::Result<()> {
    let mut stream = BufReader::new(stream);
    let (mut line, mut length) = (String::new(), 0);
    while stream.read_line(&mut line)? > 0 {
        if let Some(value) = line.strip_prefix("content-length: ") {
            length = value.trim().parse()?;
        } else if line == "\r\n" {
            stream.read_exact(&mut vec![0; length])?;
            arrivals.send(Instant::now())?;
            stream
                .get_mut()
                .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
        }
        line.clear();
    }
    Ok(())
}
