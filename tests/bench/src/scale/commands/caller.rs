//! A *caller* is one of the clients that repeat the command under test.

use serde_json::Value;
use trellis_types::{JobId, TubeName};

use super::data::{CLIENTS, Subject};
use crate::api::Api;
use crate::client::Client;
use crate::scale::bulk::open_tube;
use crate::scale::constrained::REQUEST_TIMEOUT;
use crate::servers::api_address;

pub(super) struct Caller {
    /// The beanstalkd address of the node to which the caller connects.
    pub(super) node: String,
    pub(super) api: Api,
    /// A connection that uses and watches [`Self::queue`].
    pub(super) beanstalk: Client,
    /// The caller's number, which is less than [`CLIENTS`].
    pub(super) index: usize,
    /// How many times this client has already run the command under test.
    pub(super) round: usize,
    subject: Subject,
}

impl Caller {
    pub(super) fn connect(node: &str, index: usize, subject: Subject) -> anyhow::Result<Self> {
        Ok(Self {
            node: node.to_owned(),
            api: Api::with_timeout(&api_address(node)?, REQUEST_TIMEOUT),
            beanstalk: open_tube(node, &subject.queue)?,
            index,
            round: 0,
            subject,
        })
    }

    pub(super) fn queue(&self) -> TubeName {
        self.subject.queue.clone()
    }

    /// Returns a large job that no other caller uses. Each round gets a different job, so that
    /// reads miss the caches.
    pub(super) fn job(&self) -> JobId {
        let jobs = &self.subject.large_jobs;
        jobs[self.round % (jobs.len() / CLIENTS) * CLIENTS + self.index]
    }

    /// Returns all large jobs that no other caller uses.
    pub(super) fn own_jobs(&self) -> impl Iterator<Item = JobId> + Clone {
        self.subject
            .large_jobs
            .iter()
            .copied()
            .skip(self.index)
            .step_by(CLIENTS)
    }

    /// Returns a flag that flips in each round, so that a repeated update always changes a value.
    pub(super) fn toggle(&self) -> bool {
        (self.index + self.round).is_multiple_of(2)
    }

    /// Sends a request to the HTTP API. In `path`, `{queue}`, `{id}` and `{index}` stand for this
    /// caller's queue, job and index.
    pub(super) fn fetch(&self, method: &str, path: &str, body: &str) -> anyhow::Result<String> {
        let mut path = path
            .replace("{queue}", self.subject.queue.as_str())
            .replace("{index}", &self.index.to_string());
        if path.contains("{id}") {
            path = path.replace("{id}", &format!("msg_{}", self.job()));
        }
        self.api.call_unparsed(method, &path, body)
    }

    pub(super) fn get(&self, path: &str) -> anyhow::Result<()> {
        self.send("GET", path, "")
    }

    pub(super) fn send(&self, method: &str, path: &str, body: impl ToString) -> anyhow::Result<()> {
        self.fetch(method, path, &body.to_string()).map(drop)
    }

    /// Sends a POST request and parses its response.
    pub(super) fn post(&self, path: &str, body: impl ToString) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.fetch(
            "POST",
            path,
            &body.to_string(),
        )?)?)
    }

    /// Sends an SQS action for this caller's queue.
    pub(super) fn sqs(&self, action: &str, mut body: Value) -> anyhow::Result<Value> {
        body["QueueUrl"] = self.subject.queue.as_str().into();
        self.api.sqs(action, &body)
    }
}
