//! Settling and releasing deliveries, and the check of a queue's consumer. All kinds of workers
//! share these.

use bytes::Bytes;
use trellis_api::{Code, Problem, delivery::Lease, fields::LeaseId};
use trellis_node::DeliveredMessage;
use trellis_push::{Annotations, DeliveryKind};
use trellis_queue::managed::{
    Disposition, QueuePosition, SettleCommand, SettleOutcome, Settlement,
};
use trellis_types::TubeName;

use super::render::lease_id;
use crate::local::LocalQueues;

/// Refuses a worker if the queue is configured for a consumer of another kind. A queue without a
/// consumer accepts all workers.
pub async fn check_consumer(
    local: &LocalQueues,
    queue: &TubeName,
    worker_kind: DeliveryKind,
) -> Result<(), Problem> {
    if check_applied_consumer(local, queue, worker_kind).is_ok() {
        return Ok(());
    }
    // The client may have just removed the consumer through another node.
    local.catch_up().await?;
    check_applied_consumer(local, queue, worker_kind)
}

fn check_applied_consumer(
    local: &LocalQueues,
    queue: &TubeName,
    worker_kind: DeliveryKind,
) -> Result<(), Problem> {
    let kind = local.read_local(|replica| {
        let annotations = replica.machine.annotations(queue);
        annotations
            .filter(|annotations| !annotations.is_empty())
            .map_or(DeliveryKind::Pull, |annotations| {
                Annotations::consumer_kind(annotations)
            })
    })?;
    let reason = match kind {
        _ if kind == worker_kind => return Ok(()),
        DeliveryKind::Pull => return Ok(()),
        DeliveryKind::Url => "the queue's messages are delivered as webhooks",
        DeliveryKind::Function => "the queue's messages are delivered to workers of /v1/work",
        DeliveryKind::Unknown => "the queue's consumer type requires a newer release",
    };
    let detail = format!("{reason}; DELETE /v1/queues/{queue}/consumer enables pulls");
    Err(Problem::new(Code::NotPull, detail))
}

/// Checks again after a pull that the queue still allows pulls. If its consumer changed during the
/// wait, this releases the newly leased messages and fails.
pub async fn recheck_consumer(
    local: &LocalQueues,
    queue: &TubeName,
    delivered: &[DeliveredMessage],
) -> Result<(), Problem> {
    let new_leases: Vec<_> = delivered
        .iter()
        .filter(|message| !message.replayed)
        .map(lease_of)
        .collect();
    if !new_leases.is_empty()
        && let Err(problem) = check_applied_consumer(local, queue, DeliveryKind::Pull)
    {
        release(local, queue, new_leases).await;
        return Err(problem);
    }
    Ok(())
}

pub(crate) fn lease_of(delivered: &DeliveredMessage) -> LeaseId {
    lease_id(&delivered.message)
}

/// Ends or extends deliveries with one command.
pub async fn settle(
    local: &LocalQueues,
    queue: &TubeName,
    outcomes: Vec<(LeaseId, Disposition)>,
) -> Result<Vec<SettleOutcome>, Problem> {
    local.execute(settle_command(queue, outcomes)).await
}

/// Like [`settle`], with the rules of SQS for deliveries that have ended.
pub async fn settle_receipt_handles(
    local: &LocalQueues,
    queue: &TubeName,
    outcomes: Vec<(LeaseId, Disposition)>,
) -> Result<Vec<SettleOutcome>, Problem> {
    let command = SettleCommand {
        receipt_handles: true,
        ..settle_command(queue, outcomes)
    };
    local.execute(command).await
}

pub(super) fn settle_command(
    queue: &TubeName,
    outcomes: Vec<(LeaseId, Disposition)>,
) -> SettleCommand {
    let items = outcomes
        .into_iter()
        .map(|(LeaseId { job, attempt }, disposition)| Settlement {
            job,
            attempt,
            disposition,
            response: None,
        })
        .collect();
    SettleCommand {
        tube: queue.clone(),
        items,
        receipt_handles: false,
    }
}

/// Returns messages to their queue without counting a failure. If the command fails, they return
/// when their lease or session ends.
pub(crate) async fn release(local: &LocalQueues, queue: &TubeName, leases: Vec<LeaseId>) {
    if leases.is_empty() {
        return;
    }
    let disposition = Disposition::Release {
        delay_ms: 0,
        position: QueuePosition::Default,
        priority: None,
    };
    let items = leases.into_iter().map(|lease| (lease, disposition.clone()));
    if settle(local, queue, items.collect()).await.is_err() {
        local.report_incident(queue);
    }
}

/// The leases that a response grants for the first time, as opposed to replayed ones. It is stored
/// in the response's `http::Extensions`.
#[derive(Clone, Debug)]
pub struct NewLeases {
    pub(crate) leases: Vec<Lease>,
    /// The encoded confirmation of all provisional leases, if the forwarding node must send it.
    pub confirmation: Option<Bytes>,
}

/// Reports an incident if a request fails or is canceled between the grant of its leases and its
/// response. No worker has those leases, so their expiry must not count as a failure (ADR 0015).
#[must_use]
pub struct LeaseGuard<'a>(Option<(&'a LocalQueues, &'a TubeName)>);

impl<'a> LeaseGuard<'a> {
    /// Creates a guard, which does nothing unless `has_leases`.
    pub fn new(local: &'a LocalQueues, queue: &'a TubeName, has_leases: bool) -> Self {
        Self(has_leases.then_some((local, queue)))
    }

    /// Drops the guard without an incident, because the leases are in the response or have ended.
    pub fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for LeaseGuard<'_> {
    fn drop(&mut self) {
        if let Some((local, queue)) = self.0 {
            local.report_incident(queue);
        }
    }
}
