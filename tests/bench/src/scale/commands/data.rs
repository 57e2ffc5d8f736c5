//! The worst-case data on which the commands run. `docs/internals/benchmarks.md` states its sizes.

use anyhow::Context;
use serde_json::{Value, json};
use trellis_types::{JobId, Priority, TubeName};
use trellis_wire::beanstalk::Request;

use crate::api::{Api, BATCH_MESSAGES_MAX, in_parallel};
use crate::parallel;
use crate::scale::bulk::{consume_many, put_many, put_with_priority};
use crate::scale::cluster::wait_until;
use crate::scale::constrained::{ConstrainedCluster, REQUEST_TIMEOUT};
use crate::scale::{payload, queues};
use crate::servers::api_address;

/// The number of clients that concurrently repeat the command under test.
pub(super) const CLIENTS: usize = 32;
/// The number of empty queues that are created to make queue listings long. They all use
/// [`SHARED_QUEUE`] as their dead-letter queue.
pub(super) const IDLE_QUEUES: usize = 1_000;
/// How many schedules and how many API tokens are created: enough to fill one page of each listing.
const DOCUMENTS: usize = 100;
const SHARED_QUEUE: &str = "shared";
/// The name prefix of the temporary queues that are created to test one command and then deleted.
const SCRATCH_PREFIX: &str = "scratch-";

const READY_JOBS: u64 = 40_000;
const DONE_JOBS: u64 = 30_000;
const FAILED_JOBS: u64 = 1_000;
const IN_FLIGHT_JOBS: u64 = 1_000;
/// The number of small jobs in a temporary queue. With the large jobs, the queue holds 10,000,
/// which is the most that one bulk action changes atomically.
const SCRATCH_JOBS: u64 = 10_000 - LARGE_JOBS;
/// The number of large jobs in a queue. Their total size exceeds a node's body cache.
const LARGE_JOBS: u64 = 400;
const SMALL_BYTES: usize = 256;
/// A duration that outlasts any run, for timers that must not expire.
const HOLD_SECONDS: u32 = 43_200;

/// The queues and jobs on which a command is tested. `Shared` and `SharedHistory` reuse one queue
/// across tests, so a command that changes jobs or history must not use them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Data {
    /// The ready jobs of the queue that is reused across tests.
    Shared,
    /// The failed jobs of the queue that is reused across tests.
    SharedHistory,
    /// An empty queue for each client.
    Empty,
    /// One new queue with ready jobs.
    Backlog,
    /// One new queue with delayed jobs.
    Delayed,
    /// One new queue with failed jobs.
    Failed,
    /// A new queue for each client, with the ready jobs divided among the queues. This is for
    /// commands that can run only once per queue.
    SplitBacklog,
}

/// The queue on which a command is tested, and the IDs of its large jobs, for commands that take a
/// job ID.
#[derive(Clone)]
pub(super) struct Subject {
    pub(super) queue: TubeName,
    pub(super) large_jobs: Vec<JobId>,
}

pub(super) struct DataSet {
    factor: f64,
    backlog: Subject,
    history: Subject,
}

impl DataSet {
    /// Creates the queues and jobs that are reused across the tests of all commands. `factor`
    /// multiplies every job count.
    pub(super) fn create(nodes: &ConstrainedCluster, factor: f64) -> anyhow::Result<Self> {
        let shared = Filler::create(&nodes.cluster.leader()?, SHARED_QUEUE, factor, 1)?;
        shared.consume(&shared.put_small(DONE_JOBS, 0)?, Request::Delete)?;
        let history = shared.add_failed_jobs()?;
        let buried = shared.put_large(LARGE_JOBS / 4, 0)?;
        shared.consume(&buried, |job| Request::Bury {
            job,
            priority: Priority(0),
        })?;
        shared.report_failures(&buried)?;
        shared.put_large(LARGE_JOBS / 4, HOLD_SECONDS)?;
        shared.add_jobs_in_flight()?;
        let backlog = shared.add_backlog(READY_JOBS, 0)?;
        add_listed_objects(&shared.api)?;
        nodes.flush()?;
        Ok(Self {
            factor,
            backlog,
            history,
        })
    }

    /// Sets up the queues and jobs that `data` describes. Returns either one queue for all clients
    /// or one queue per client.
    pub(super) fn prepare(
        &self,
        nodes: &ConstrainedCluster,
        data: Data,
    ) -> anyhow::Result<Vec<Subject>> {
        let fill = |parts, add: fn(&Filler) -> anyhow::Result<Subject>| {
            let leader = nodes.cluster.leader()?;
            parallel::map(0..parts, |index| {
                let name = format!("{SCRATCH_PREFIX}{index}");
                add(&Filler::create(&leader, &name, self.factor, parts)?)
            })
        };
        let subjects = match data {
            Data::Shared => return Ok(vec![self.backlog.clone()]),
            Data::SharedHistory => return Ok(vec![self.history.clone()]),
            Data::Empty => return fill(CLIENTS, |queue| Ok(queue.subject(Vec::new()))),
            Data::Backlog => fill(1, |queue| queue.add_backlog(SCRATCH_JOBS, 0)),
            Data::Delayed => fill(1, |queue| queue.add_backlog(SCRATCH_JOBS, HOLD_SECONDS)),
            Data::Failed => fill(1, Filler::add_failed_jobs),
            Data::SplitBacklog => fill(CLIENTS, |queue| queue.add_backlog(SCRATCH_JOBS, 0)),
        }?;
        nodes.flush()?;
        Ok(subjects)
    }
}

/// Deletes the temporary queues of one command's test. Waits until they are gone, so that the
/// deletion does not slow down the next test.
pub(super) fn clean_up(nodes: &ConstrainedCluster, data: Data) -> anyhow::Result<()> {
    if matches!(data, Data::Shared | Data::SharedHistory) {
        return Ok(());
    }
    let api = nodes.api()?;
    wait_until("deleting the entry's queues", REQUEST_TIMEOUT, || {
        let page = api.call("GET", &format!("queues?prefix={SCRATCH_PREFIX}"), "")?;
        let queues = page["queues"].as_array().context("no list of queues")?;
        if queues.is_empty() {
            return Ok(Ok(()));
        }
        // These requests fail for a queue that is already being deleted, so keep polling despite
        // errors until no temporary queue is left.
        let result = parallel::map(queues, |queue| {
            let name = queue["name"].as_str().context("a queue has no name")?;
            api.call("PUT", &format!("queues/{name}"), r#"{"history_s":null}"#)?;
            api.sqs("DeleteQueue", &json!({"QueueUrl": name}))
        });
        Ok(Err(format!("{} queues; {:?}", queues.len(), result.err())))
    })?;
    // Take a snapshot on each node, so that it can free the log entries and files of the deleted
    // jobs.
    nodes.flush()
}

/// Returns queue settings like those of `trellis tubes convert`. In addition, each job's key is
/// taken from the `uuid` in its body, so every job has a different key.
pub(super) fn queue_settings() -> Value {
    let mut settings = queues::converted_settings();
    settings["from_body"] = json!({"key": ["/uuid"]});
    settings
}

/// Returns a schedule whose body is near the size limit. It runs only on February 29, so its next
/// run times are expensive to compute.
pub(super) fn schedule(queue: &str) -> Value {
    let body = payload::plain(32_000);
    json!({"cron": "0 0 29 2 *", "zone": "Europe/Berlin", "queue": queue, "body": body})
}

/// Returns a failure report with a unique error text, and a trace near the size limit.
pub(super) fn failure_report() -> Value {
    let error = format!("Exception{:x}: the job failed", payload::random());
    json!({"error": error, "trace": "at Job->handle()\n".repeat(450)})
}

/// Returns a request for a token with many permissions.
pub(super) fn token(name: &str) -> Value {
    let rights: Vec<_> = (0..16).map(|team| format!("read:team-{team}-*")).collect();
    json!({"name": name, "rights": rights})
}

fn add_listed_objects(api: &Api) -> anyhow::Result<()> {
    let settings =
        json!({"sqs": {}, "max_retries": 3, "dead_letter_queue": SHARED_QUEUE}).to_string();
    in_parallel(IDLE_QUEUES, |index| {
        let name = format!("idle-{index}");
        api.call("PUT", &format!("queues/{name}"), &settings)?;
        if index < DOCUMENTS {
            api.call(
                "PUT",
                &format!("schedules/{name}"),
                &schedule(&name).to_string(),
            )?;
            api.call("POST", "tokens", &token(&name).to_string())?;
        }
        Ok(())
    })
}

/// Adds jobs to one queue.
struct Filler {
    api: Api,
    targets: [String; 1],
    queue: TubeName,
    factor: f64,
    /// The number of queues among which the jobs are divided.
    parts: usize,
}

impl Filler {
    fn create(node: &str, name: &str, factor: f64, parts: usize) -> anyhow::Result<Self> {
        let api = Api::new(&api_address(node)?);
        api.call(
            "PUT",
            &format!("queues/{name}"),
            &queue_settings().to_string(),
        )?;
        Ok(Self {
            api,
            targets: [node.to_owned()],
            queue: TubeName::parse(name.as_bytes())?,
            factor,
            parts,
        })
    }

    fn subject(&self, large_jobs: Vec<JobId>) -> Subject {
        Subject {
            queue: self.queue.clone(),
            large_jobs,
        }
    }

    /// Adds large and small jobs. The large jobs come first by ID and by priority, so that scans
    /// and deliveries begin with them.
    fn add_backlog(&self, small_jobs: u64, delay: u32) -> anyhow::Result<Subject> {
        let large_jobs = self.put_large(LARGE_JOBS, delay)?;
        self.put_small(small_jobs, delay)?;
        Ok(self.subject(large_jobs))
    }

    /// Adds small and large failed jobs. The large jobs fail last, so that a history scan, which
    /// begins with the newest record, reads them first.
    fn add_failed_jobs(&self) -> anyhow::Result<Subject> {
        self.fail(&self.put_small(FAILED_JOBS, 0)?)?;
        let large_jobs = self.put_large(LARGE_JOBS, 0)?;
        self.fail(&large_jobs)?;
        Ok(self.subject(large_jobs))
    }

    fn add_jobs_in_flight(&self) -> anyhow::Result<()> {
        for batch in self
            .put_small(IN_FLIGHT_JOBS, 0)?
            .chunks(BATCH_MESSAGES_MAX)
        {
            let pull = json!({"max": batch.len(), "timeout_s": HOLD_SECONDS});
            self.api.call(
                "POST",
                &format!("queues/{}/pull", self.queue),
                &pull.to_string(),
            )?;
        }
        Ok(())
    }

    fn put_small(&self, count: u64, delay: u32) -> anyhow::Result<Vec<JobId>> {
        self.put(count, || {
            put_with_priority(u32::MAX, delay, &payload::plain(SMALL_BYTES).into())
        })
    }

    fn put_large(&self, count: u64, delay: u32) -> anyhow::Result<Vec<JobId>> {
        self.put(count, || {
            put_with_priority(0, delay, &payload::large().into())
        })
    }

    fn put(&self, count: u64, next_put: impl Fn() -> Request + Sync) -> anyhow::Result<Vec<JobId>> {
        // Create at least one job per client, however small the scale factor is.
        let count = ((count as f64 * self.factor) as usize).max(CLIENTS) / self.parts;
        Ok(put_many(&self.targets, &self.queue, count as u64, next_put)?.concat())
    }

    /// Reserves the jobs and sends `finish` for each. `jobs` must list every ready job of the
    /// queue.
    fn consume(&self, jobs: &[JobId], finish: fn(JobId) -> Request) -> anyhow::Result<()> {
        consume_many(&self.targets, &self.queue, jobs.len() as u64, finish)
    }

    fn fail(&self, jobs: &[JobId]) -> anyhow::Result<()> {
        self.consume(jobs, Request::Delete)?;
        self.report_failures(jobs)
    }

    fn report_failures(&self, jobs: &[JobId]) -> anyhow::Result<()> {
        in_parallel(jobs.len(), |index| {
            let path = format!("queues/{}/messages/msg_{}/report", self.queue, jobs[index]);
            self.api
                .call("POST", &path, &failure_report().to_string())
                .map(drop)
        })
    }
}
