//! The replicated document that holds a queue's move tasks. The field names are a stored format.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use trellis_api::{Code, Problem};
use trellis_queue::{Machine, managed::DocumentKind};
use trellis_service::{LocalQueues, Selection};
use trellis_types::TubeName;

use crate::error::{Kind, Result};

const TASKS_KEPT_MAX: usize = 10;
const ATTEMPTS_MAX: usize = 10;

/// The move tasks of one source queue. The document has the name of that queue.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Tasks {
    /// The queue's salt, a random number chosen at its creation. A queue that is created again has
    /// another one, and so does not inherit the tasks.
    pub(super) salt: u64,
    /// The tasks, newest first. Only the first can be running.
    pub(super) tasks: Vec<Task>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Task {
    pub(super) id: u64,
    /// When the task was started, in milliseconds since 1970.
    pub(super) started: u64,
    /// The destination queue. If it is `None`, each message returns to its source.
    pub(super) destination: Option<TubeName>,
    /// The limit on the messages moved per second, if any.
    pub(super) rate: Option<u32>,
    pub(super) to_move: u64,
    pub(super) moved: u64,
    /// The value of `moved` when the current pass over the queue began; `None` during the first.
    pub(super) moved_before_pass: Option<u64>,
    pub(super) status: Status,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    /// The task is running. Its selection excludes messages that arrived later, so repeating a step
    /// after a failover moves nothing twice.
    Running(Box<Selection>),
    Completed,
    Cancelled,
    Failed(String),
}

impl Task {
    pub(super) fn is_running(&self) -> bool {
        matches!(self.status, Status::Running(_))
    }
}

impl Tasks {
    /// The tasks of a queue and the version of their document; `None` if the queue does not exist.
    pub(super) fn read(machine: &Machine, queue: &TubeName) -> Option<(Self, u64)> {
        let salt = machine
            .settings(queue)
            .filter(|(found, _)| !found.deleting)?
            .0
            .salt;
        let document = machine.document(DocumentKind::Task, queue.as_str());
        let stored = document.and_then(|found| serde_json::from_slice::<Self>(&found.value).ok());
        let tasks = stored.filter(|found| found.salt == salt).unwrap_or(Self {
            salt,
            tasks: Vec::new(),
        });
        Some((tasks, document.map_or(0, |found| found.version)))
    }

    /// As [`Self::read`], linearizably.
    pub(super) async fn current(local: &LocalQueues, queue: &TubeName) -> Result<(Self, u64)> {
        let name = queue.clone();
        let found = local
            .read_linearizable(move |replica| Self::read(replica.machine, &name))
            .await?;
        found.ok_or_else(|| Problem::no_queue(queue.as_str()).into())
    }

    /// Reads, modifies and writes the tasks of a queue. Retries after a concurrent change.
    pub(super) async fn update<T>(
        local: &LocalQueues,
        queue: &TubeName,
        modify: impl Fn(&mut Vec<Task>) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..ATTEMPTS_MAX {
            let (mut document, version) = Self::current(local, queue).await?;
            let result = modify(&mut document.tasks)?;
            document.tasks.truncate(TASKS_KEPT_MAX);
            let value = serde_json::to_vec(&document).map_err(|_| Problem::unexpected())?;
            match local
                .replace_document(
                    DocumentKind::Task,
                    queue.as_str(),
                    version,
                    Some(value.into()),
                )
                .await
            {
                Err(problem) if problem.code() == Code::Conflict => {}
                written => return Ok(written.map(|()| result)?),
            }
        }
        Err(Kind::ServiceUnavailable.error("the task is changing too quickly: retry the request"))
    }
}

/// Builds a task handle. It contains the queue's name, by which a cancellation is routed to the
/// right group.
pub(super) fn handle(queue: &TubeName, id: u64) -> String {
    URL_SAFE_NO_PAD.encode(format!("{id} {queue}"))
}

pub(crate) fn parse_handle(handle: &str) -> Option<(TubeName, u64)> {
    let text = String::from_utf8(URL_SAFE_NO_PAD.decode(handle).ok()?).ok()?;
    let (id, queue) = text.split_once(' ')?;
    Some((TubeName::parse(queue.as_bytes()).ok()?, id.parse().ok()?))
}
