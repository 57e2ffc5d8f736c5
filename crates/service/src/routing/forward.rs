//! Executes a request in the responsible group, by forwarding it if that is another one (ADR 0014).
//!
//! The group that receives a forwarded request does not forward it again. If a pull or a settlement
//! may have been lost between the groups, this node reports an incident, so that the affected
//! deliveries do not count as failures (ADR 0015).

use std::{
    future::pending,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Map, Value};
use tokio::time::sleep;
use trellis_api::{
    Operation as _, Params, Problem, RawRequest, RawResponse, Request, Route,
    delivery::{Lease, Release, Settle},
    fields::parse_json,
    parse_response,
    routes::{self, OperationId},
};
use trellis_node::{CommandError, ForwardError, ForwardedResponse, Node, SubmitError};
use trellis_types::{GroupId, TubeName};

use super::link;
use crate::{
    audit::AuditEntry,
    auth::access::Caller,
    budget::Permit,
    context::Context,
    dispatch,
    error::{command_problem, forward_problem},
    local::LocalQueues,
    messages::{
        confirm::{CONFIRMATION_PATH, Confirmation, SpawnOnDrop, leases_ended},
        leases::LeaseGuard,
    },
};

/// How long a request is retried while its queue's name is being reassigned to another group.
const REASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// An authorized request that any group can execute.
pub(crate) struct AuthorizedRequest<'a> {
    pub(crate) cx: Context<'a>,
    pub(crate) id: OperationId,
    pub(crate) route: &'static Route,
    pub(crate) params: Params<'a>,
}

impl AuthorizedRequest<'_> {
    /// Executes the request in this group.
    pub(crate) async fn execute(&self) -> RawResponse {
        let entry = AuditEntry::for_request(&self.cx, self.id, &self.params);
        let response = match dispatch::execute(&self.cx, self.id, &self.params).await {
            Ok(response) => response,
            // These never fail because the tube is plain.
            Err(problem) if matches!(self.id, OperationId::ConvertTube | OperationId::PutJob) => {
                problem.into()
            }
            Err(problem) => {
                let queue = self.params.get("queue").unwrap_or_default();
                self.cx
                    .local
                    .explain_plain_tube(problem.with_queue_name(&queue), &queue)
                    .await
                    .into()
            }
        };
        if let Some(entry) = entry {
            entry.finish_response(self.id, &response);
        }
        response
    }

    /// See [`Forwarding::at_group`].
    pub(crate) async fn at_group(&self, group: GroupId) -> (RawResponse, u64) {
        let queue = self.params.get("queue").unwrap_or_default();
        self.forwarding(&queue)
            .at_group(group, || self.execute())
            .await
    }

    /// See [`Forwarding::at_owner`].
    pub(crate) async fn at_owner(&self, queue: &TubeName) -> RawResponse {
        self.forwarding(queue.as_str())
            .at_owner(queue, || self.execute())
            .await
    }

    fn forwarding<'a>(&'a self, queue: &'a str) -> Forwarding<'a> {
        let Context { local, caller, raw } = self.cx;
        let kind = match self.id {
            OperationId::PullMessages => RequestKind::Pull,
            OperationId::SettleMessages => RequestKind::Settle,
            OperationId::SendMessages
            | OperationId::PutJob
            | OperationId::ImportMessages
            | OperationId::ResendMessage
            | OperationId::ResendMessages
            | OperationId::CopyMessage
            | OperationId::RetryFailedJobs => RequestKind::Send,
            _ => RequestKind::Other,
        };
        Forwarding {
            local,
            caller,
            raw,
            kind,
            queue,
            wait_field: "wait_s",
        }
    }
}

/// What a request does. This determines when it is refused, and what must happen if it or its
/// response is lost between groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// The request grants leases.
    Pull,
    /// The request ends or extends leases.
    Settle,
    /// The request adds messages.
    Send,
    /// The request does none of these.
    Other,
}

/// A request of any protocol that may belong to another group.
pub struct Forwarding<'a> {
    /// The queues of this node's group.
    pub local: &'a LocalQueues,
    /// The sender of the request.
    pub caller: &'a Caller,
    /// The request as it is sent to another group.
    pub raw: &'a RawRequest,
    /// What the request does.
    pub kind: RequestKind,
    /// The queue whose share of the memory budget the response uses.
    pub queue: &'a str,
    /// The field of a pull's JSON body that says how many seconds it may wait.
    pub wait_field: &'static str,
}

impl Forwarding<'_> {
    /// Executes the request in `group`. Returns the response and the version of that group's
    /// routing table, or 0 if the group is this one or the forwarding failed.
    async fn at_group<F: Future<Output = RawResponse>>(
        &self,
        group: GroupId,
        execute: impl Fn() -> F,
    ) -> (RawResponse, u64) {
        if self.local.routing().is_none_or(|(home, _)| home == group) {
            return (execute().await, 0);
        }
        let forwarded = self.forward(group).await;
        forwarded.unwrap_or_else(|problem| (problem.into(), 0))
    }

    /// Executes the request in the group that owns the queue's name. `execute` serves it if that is
    /// this group.
    pub async fn at_owner<F: Future<Output = RawResponse>>(
        &self,
        queue: &TubeName,
        execute: impl Fn() -> F,
    ) -> RawResponse {
        let start = Instant::now();
        loop {
            let owner = self
                .local
                .routing()
                .map(|(_, table)| table.owner(queue))
                .unwrap_or_default();
            let (response, version) = self.at_group(owner, &execute).await;
            // "Not found" is final only if the name is not being reassigned and this node's table
            // is current.
            let is_final = response.status() != StatusCode::NOT_FOUND
                || self.local.routing().is_none_or(|(_, table)| {
                    table.version >= version && table.put_target(queue) == Some(owner)
                });
            if is_final || start.elapsed() >= REASSIGNMENT_TIMEOUT {
                return response;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn forward(&self, group: GroupId) -> Result<(RawResponse, u64), Problem> {
        let queue = TubeName::parse(self.queue.as_bytes()).ok();
        let node = self.local.node()?;
        let is_pull = self.kind == RequestKind::Pull;
        if !self.raw.method.is_safe() {
            let admission = node.data_plane().may_forward_write(is_pull);
            admission.map_err(|refusal| command_problem(SubmitError::from(refusal)))?;
        }
        if self.kind == RequestKind::Send && node.data_plane().is_in_drain_mode() {
            return Err(command_problem(CommandError::Draining));
        }
        let incoming = match self.send(node, group).await {
            Ok(incoming) => incoming,
            Err(error) => {
                // A settlement or a lease may have been lost between the groups (ADR 0015).
                let is_lost = self.kind == RequestKind::Settle
                    || (self.kind == RequestKind::Pull && error == ForwardError::OutcomeUnknown);
                if let Some(queue) = queue.filter(|_| is_lost) {
                    self.local.report_incident(&queue);
                }
                return Err(forward_problem(group, error));
            }
        };
        let version = incoming.head().routing_version;
        let response = match queue.filter(|_| self.kind == RequestKind::Pull) {
            Some(queue) => self.receive_pulled(group, &queue, incoming).await?,
            None => {
                let permit = self
                    .local
                    .reserve_memory(self.queue, body_bytes(&incoming))
                    .await;
                // The other group has already executed the request, so the error must not claim
                // that it had no effect.
                let permit = permit.map_err(|_| command_problem(SubmitError::OutcomeUnknown))?;
                link::receive_response(incoming, permit).await?
            }
        };
        Ok((response, version))
    }

    /// Sends the request to `group`. If this node drains, it ends the wait of a pull by repeating
    /// the pull without one. With an idempotency key, that also returns what the first attempt has
    /// leased.
    async fn send(&self, node: &Node, group: GroupId) -> Result<ForwardedResponse, ForwardError> {
        let groups = node.groups();
        let replacement = async {
            node.data_plane().wait_until_pull_must_end().await;
            match self.without_wait() {
                Some(pull) => pull,
                None => pending().await,
            }
        };
        let pull = tokio::select! {
            biased;
            result = groups.forward(group, link::encode_request(self.caller, self.raw)) => return result,
            pull = replacement, if self.kind == RequestKind::Pull => pull,
        };
        Box::pin(groups.forward(group, link::encode_request(self.caller, &pull))).await
    }

    /// Returns the pull with a wait of 0, unless it has that already.
    fn without_wait(&self) -> Option<RawRequest> {
        let mut fields: Map<String, Value> = parse_json(&self.raw.body).ok()?;
        let wait = fields.insert(self.wait_field.to_owned(), 0.into());
        if wait == Some(0.into()) {
            return None;
        }
        let body = serde_json::to_vec(&fields).ok()?.into();
        Some(RawRequest {
            body,
            ..self.raw.clone()
        })
    }

    /// Receives the response to a pull and confirms its provisional leases, or releases the leases
    /// if this node has no memory for it.
    async fn receive_pulled(
        &self,
        group: GroupId,
        queue: &TubeName,
        incoming: ForwardedResponse,
    ) -> Result<RawResponse, Problem> {
        let guard = LeaseGuard::new(self.local, queue, true);
        let overload = match self
            .local
            .reserve_delivery_memory(queue, body_bytes(&incoming))
            .await
        {
            Ok(permit) => {
                let leases = incoming.head().leases.clone().unwrap_or_default();
                let response = link::receive_response(incoming, permit).await?;
                if let Some(confirmation) = leases.confirmation {
                    // The confirmation may take effect although its reply is lost, or the client
                    // has gone.
                    let is_replayable = parse_json::<Confirmation>(&confirmation)?.is_replayable;
                    let (local, queue) = (self.local.clone(), queue.clone());
                    let release = SpawnOnDrop::new(async move {
                        if !is_replayable {
                            release_in(group, &local, &queue, leases.ids).await;
                        }
                    });
                    self.confirm(group, confirmation).await?;
                    release.disarm();
                }
                guard.disarm();
                return Ok(response);
            }
            Err(overload) => overload,
        };
        // Only the leases that the response head lists can be released.
        let leases = incoming.head().leases.clone();
        let leases = leases
            .ok_or_else(|| command_problem(SubmitError::OutcomeUnknown))?
            .ids;
        drop(incoming);
        // If this fails, the leases expire. The guard reports an incident, so the expiry does not
        // count as a failure.
        release_in(group, self.local, queue, leases).await;
        Err(overload)
    }

    /// The other group leaves this to the node that has the client's connection, because it cannot
    /// tell whether that node has failed during the wait.
    async fn confirm(&self, group: GroupId, confirmation: Bytes) -> Result<(), Problem> {
        let request = RawRequest {
            method: Method::POST,
            body: confirmation,
            ..RawRequest::get(CONFIRMATION_PATH.to_owned())
        };
        let request = link::encode_request(&Caller::node(), &request);
        let incoming = self.local.node()?.groups().forward(group, request).await;
        let incoming = incoming.map_err(|error| forward_problem(group, error))?;
        let response = link::receive_response(incoming, Permit::default()).await?;
        let is_confirmed: bool = parse_response(&response)?;
        is_confirmed.then_some(()).ok_or_else(leases_ended)
    }
}

/// Asks another group to release leases that no client has received.
async fn release_in(group: GroupId, local: &LocalQueues, queue: &TubeName, leases: Vec<String>) {
    if let Ok(node) = local.node()
        && !leases.is_empty()
    {
        let release = release_request(queue, leases.into_iter().map(Lease).collect());
        let release = link::encode_request(&Caller::node(), &release.encode());
        let _ = node.groups().forward(group, release).await;
    }
}

/// The size of a forwarded response. It counts against the same memory budget as a local one.
fn body_bytes(response: &ForwardedResponse) -> usize {
    usize::try_from(response.head().body_bytes).unwrap_or(usize::MAX)
}

/// Builds the request that releases leases without counting a failure.
pub(crate) fn release_request(
    queue: &TubeName,
    leases: Vec<Lease>,
) -> Request<routes::SettleMessages> {
    let release = |lease_id| Release {
        lease_id,
        delay_s: None,
    };
    let settle = Settle {
        release: leases.into_iter().map(release).collect(),
        ..Settle::default()
    };
    routes::SettleMessages::request(queue.clone(), settle)
}
