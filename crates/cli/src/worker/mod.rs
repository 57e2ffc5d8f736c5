//! `trellis worker`: runs a shell command for each message. The body is its standard input, and its
//! exit code is the outcome.
//!
//! There is one thread for each queue and unit of `--concurrency`. It pulls a message with a long
//! poll, renews the lease while the command runs, and then settles the message. Pulls and
//! settlements are retried during an outage. If a thread gets a permanent error, the others finish
//! their commands and the worker exits.

mod process;
mod retry;
mod script;
mod shutdown;

use std::{
    fs,
    io::{self, Write as _},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use anyhow::ensure;
use clap::Args;
use trellis_api::{
    Code, Operation as _,
    delivery::{Extend, Fail, Lease, Pull, Release, Settle, SettleStatus},
    fields::parse_queue,
    messages::{Encoding, Message},
    routes::{PullMessages, SettleMessages, ShowQueue},
};
use trellis_types::{TubeName, limits};

use crate::{
    args::ApiArgs,
    client::{Client, ClientError},
    exit::{Exit, Failure},
    units::{Limit, time_limit},
};
use retry::{MissingQueue, call_with_retries};
use script::{Outcome, Script};
use shutdown::Shutdown;

/// The length of a message's lease, which is renewed while the command runs. If this machine fails,
/// the message is redelivered after this time.
const LEASE_SECONDS: u32 = 60;
const RENEW_INTERVAL: Duration = Duration::from_secs(LEASE_SECONDS as u64 / 3);
/// The long-poll time, which bounds how long an idle worker takes to shut down, provided that its
/// node responds.
const WAIT_SECONDS: u32 = 5;
/// How long to wait for a node's response. It is longer than the long poll, but short enough to
/// settle on another node before the lease expires.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of `trellis worker`.
#[derive(Debug, Args)]
pub struct WorkerArgs {
    /// Queue to consume. Can be repeated.
    #[arg(long = "queue", required = true, value_name = "QUEUE")]
    queues: Vec<String>,
    /// Command to run with `sh -c` for each message. It reads the body from standard input, with
    /// TRELLIS_QUEUE, TRELLIS_MESSAGE_ID and TRELLIS_ATTEMPT set. Exit code 0 acknowledges the
    /// message; any other reports a failure. It inherits the worker's environment, including
    /// TRELLIS_TOKEN. TRACEPARENT is set if the message has a trace.
    #[arg(long, value_name = "COMMAND")]
    exec: String,
    /// Maximum number of concurrent commands per queue.
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=100))]
    concurrency: u16,
    /// Time after which a command counts as failed and gets SIGTERM, followed by SIGKILL after 5
    /// seconds. 0 means no limit.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = time_limit)]
    time_limit: Limit<u32>,
    /// Name of this worker in `queues workers` and in history. Default: HOSTNAME:PID.
    #[arg(long, value_parser = worker_name)]
    name: Option<String>,
    #[command(flatten)]
    endpoint: ApiArgs,
}

/// Runs until SIGTERM, SIGINT or SIGHUP, then lets running commands finish. A second SIGTERM or
/// SIGINT kills them and releases their messages.
pub fn run(args: &WorkerArgs) -> Result<(), Failure> {
    let name = args.name.clone().unwrap_or_else(default_name);
    let cluster = Arc::new(
        args.endpoint
            .connect_with_timeout(READ_TIMEOUT)?
            .with_worker_name(name),
    );
    let queues = args.queues.iter().map(|name| check_queue(&cluster, name));
    let queues = queues.collect::<Result<Vec<_>, _>>()?;
    let shutdown = Arc::new(Shutdown::default());
    shutdown.listen()?;
    let limit = args.time_limit.filter(|seconds| *seconds > 0);
    let (sender, failures) = mpsc::channel();
    let workers: Vec<_> = queues
        .iter()
        .flat_map(|queue| (0..args.concurrency).map(move |_| queue))
        .map(|queue| {
            let worker = Worker {
                queue: queue.clone(),
                cluster: cluster.clone(),
                script: Script {
                    command: args.exec.clone(),
                    limit: limit.map(|seconds| Duration::from_secs(seconds.into())),
                },
                shutdown: shutdown.clone(),
            };
            let sender = sender.clone();
            thread::spawn(move || {
                if let Err(failure) = worker.run() {
                    worker.shutdown.drain();
                    // Only the first failure is reported.
                    let _ = sender.send(failure);
                }
            })
        })
        .collect();
    drop(sender);
    // A write error is ignored, because the worker must continue if standard error is closed.
    let _ = writeln!(
        io::stderr(),
        "processing messages from {}; stop with SIGTERM or Ctrl-C",
        args.queues.join(", ")
    );
    for worker in workers {
        if worker.join().is_err() {
            return Err(Failure::new(
                Exit::Defect,
                "a worker thread panicked".to_owned(),
            ));
        }
    }
    failures.try_recv().map_or(Ok(()), Err)
}

/// Validates `--name`, which is sent as an HTTP header.
fn worker_name(text: &str) -> anyhow::Result<String> {
    let max = limits::WORKER_TEXT_BYTES_MAX;
    let is_printable = text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    ensure!(
        is_printable && (1..=max).contains(&text.len()),
        "expected 1 to {max} printable ASCII characters"
    );
    Ok(text.to_owned())
}

fn default_name() -> String {
    let mut host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    host.retain(|letter| letter.is_ascii_graphic());
    format!("{host}:{}", std::process::id())
}

/// Checks a queue at startup. Fails if it does not exist or no node responds.
fn check_queue(cluster: &Client, name: &str) -> Result<TubeName, ClientError> {
    let name = parse_queue("queue", name)?;
    match cluster.call(&ShowQueue::request(name.clone(), ())) {
        // A consume-only token cannot read the queue. The first pull checks that it exists.
        Err(error) if error.has_code(Code::NotAllowed) => Ok(name),
        // A node or proxy responded, so the address is probably right and the outage temporary.
        Err(error) if error.is_transient() && error.failure.exit != Exit::Unreachable => Ok(name),
        result => result.map(|_| name),
    }
}

/// Processes one message at a time.
struct Worker {
    queue: TubeName,
    cluster: Arc<Client>,
    script: Script,
    shutdown: Arc<Shutdown>,
}

impl Worker {
    fn run(&self) -> Result<(), Failure> {
        let mut if_missing = MissingQueue::Fails;
        while !self.shutdown.is_draining() {
            if let Some(message) = self.pull(if_missing)? {
                self.process(&message)?;
            }
            if_missing = MissingQueue::IsRetried;
        }
        Ok(())
    }

    fn pull(&self, if_missing: MissingQueue) -> Result<Option<Message>, Failure> {
        // The first pull does not wait, or else a move could delete the queue before it is seen.
        let wait_s = match if_missing {
            MissingQueue::Fails => 0,
            MissingQueue::IsRetried => WAIT_SECONDS,
        };
        let pull = Pull {
            max: Some(1),
            timeout_s: Some(LEASE_SECONDS),
            wait_s: Some(wait_s),
        };
        let mut request = PullMessages::request(self.queue.clone(), pull);
        request.query.encoding = Encoding::Base64;
        // With an idempotency key, a retry on any node returns the same message.
        let key = format!("worker-{:032x}", rand::random::<u128>());
        let call = |key| {
            call_with_retries(&self.cluster, &request, key, if_missing, || {
                self.shutdown.is_draining()
            })
        };
        let response = match call(Some(&key)) {
            // A cluster whose memory is full cannot store idempotency keys, but workers must
            // continue in order to free memory. If the response to this pull without a key is lost,
            // the message waits until its lease expires.
            Err(error) if error.has_code(Code::MemoryFull) => call(None)?,
            result => result?,
        };
        match response {
            Some(response) => Ok(response.parse()?.messages.pop()),
            None => Ok(None),
        }
    }

    fn process(&self, message: &Message) -> Result<(), Failure> {
        let lease_id = Lease(message.lease_id.clone().unwrap_or_default());
        let outcome = if self.shutdown.is_draining() {
            Outcome::Stopped
        } else {
            self.script.run(
                self.queue.as_str(),
                message,
                &self.shutdown,
                RENEW_INTERVAL,
                || self.renew(&lease_id),
            )
        };
        let mut settle = Settle::default();
        match outcome {
            Outcome::Done => settle.ack.push(lease_id),
            Outcome::LeaseLost => {
                self.log(
                    message,
                    "was ended: the message was deleted, or its lease has expired",
                );
                return Ok(());
            }
            Outcome::Stopped => {
                self.log(
                    message,
                    "was stopped with the worker: the message returns without a failure",
                );
                settle.release.push(Release {
                    lease_id,
                    delay_s: None,
                });
            }
            Outcome::Failed(error) => {
                self.log(message, &format!("failed: {error}"));
                settle.fail.push(Fail {
                    lease_id,
                    delay_s: None,
                    error,
                });
            }
        }
        // The settlement is retried even during shutdown, so that finished work is not repeated.
        // Settling is idempotent.
        let request = SettleMessages::request(self.queue.clone(), settle);
        match call_with_retries(&self.cluster, &request, None, MissingQueue::Fails, || false) {
            // The message is gone with its queue. The next pull waits for the queue to return.
            Err(error) if error.has_code(Code::QueueNotFound) => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    fn log(&self, message: &Message, event: &str) {
        let Message { id, attempt, .. } = message;
        let _ = writeln!(
            io::stderr(),
            "{id} of {}, attempt {attempt}, {event}",
            self.queue
        );
    }

    /// Extends a lease. Returns false only if the cluster reports that it has ended.
    fn renew(&self, lease_id: &Lease) -> bool {
        let mut request = SettleMessages::request(self.queue.clone(), Settle::default());
        request.body.extend.push(Extend {
            lease_id: lease_id.clone(),
            timeout_s: Some(LEASE_SECONDS),
        });
        let Ok(Ok(settled)) = self.cluster.call(&request).map(|response| response.parse()) else {
            return true;
        };
        settled
            .results
            .values()
            .all(|result| result.status == SettleStatus::Done)
    }
}
