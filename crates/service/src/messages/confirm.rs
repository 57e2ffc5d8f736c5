//! Confirms provisional leases before a response delivers them (ADR 0025).

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use trellis_api::{Code, Problem, fields::LeaseId};
use trellis_node::{DeliveredMessage, UndeliveredLeases};
use trellis_queue::managed::{Disposition, SettleOutcome};
use trellis_types::{JobId, SessionId, TubeName};

use super::leases::settle;
use crate::local::LocalQueues;

/// Where a node that has forwarded a pull sends its [`Confirmation`]. The path is served only to
/// other groups, not to clients.
pub(crate) const CONFIRMATION_PATH: &str = "/v1/leases/confirm";

/// The provisional leases of one pull. It travels between groups as JSON, so the field names are a
/// format.
#[derive(Debug, Serialize, Deserialize)]
pub struct Confirmation {
    queue: TubeName,
    /// Pairs of message ID and attempt number.
    leases: Vec<(u64, u32)>,
    /// Whether a retry of the pull can deliver the same leases, which then must not be released.
    pub(crate) is_replayable: bool,
}

impl Confirmation {
    /// Returns `None` if no lease of `delivered` is provisional.
    pub fn of(delivered: &[DeliveredMessage], is_replayable: bool) -> Option<Self> {
        let messages = delivered.iter().map(|item| &item.message);
        let provisional = messages.filter(|view| view.holder == Some(SessionId::PROVISIONAL));
        Some(Self {
            queue: provisional.clone().next()?.queue.clone(),
            leases: provisional.map(|view| (view.job.0, view.attempt)).collect(),
            is_replayable,
        })
    }

    /// Confirms the leases. A client may receive them only if this returns `Ok(true)`; `Ok(false)`
    /// means that one has ended, and that the others will expire.
    pub async fn commit(self, local: &LocalQueues) -> Result<bool, Problem> {
        let leases = self.leases.into_iter();
        let leases: Vec<_> = leases.map(|(job, attempt)| (JobId(job), attempt)).collect();
        let confirm = |&(job, attempt)| (LeaseId { job, attempt }, Disposition::Confirm);
        let items = leases.iter().map(confirm).collect();
        let undelivered = if self.is_replayable {
            UndeliveredLeases::default()
        } else {
            UndeliveredLeases::new(local.node()?.data_plane(), self.queue.clone(), leases)
        };
        let result = settle(local, &self.queue, items).await;
        // After any other error nothing was confirmed, and another node may still succeed.
        if !matches!(&result, Err(problem) if problem.code() == Code::OutcomeUnknown) {
            undelivered.disarm();
        }
        Ok(result?.first() == Some(&SettleOutcome::Applied))
    }
}

/// Runs a task unless it is disarmed. It releases leases whose confirmation may take effect
/// although their request has ended.
pub(crate) struct SpawnOnDrop(Option<BoxFuture<'static, ()>>);

impl SpawnOnDrop {
    pub(crate) fn new(task: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Some(Box::pin(task)))
    }

    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for SpawnOnDrop {
    fn drop(&mut self) {
        if let Some(task) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(task);
        }
    }
}

/// The error for a pull whose leases ended before they were confirmed.
pub fn leases_ended() -> Problem {
    let detail = "the messages returned to the queue before this node could deliver them: retry";
    Problem::new(Code::NotServing, detail)
}
