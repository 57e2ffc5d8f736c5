//! Executes a request in a given group. A request is forwarded at most once, and its response is returned unchanged.

use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use tokio::time::sleep;
use trellis_api::{Code, Params, Problem, RawRequest, RawResponse, Route, routes::OperationId};
use trellis_types::{GroupId, TubeName};

use super::link;
use crate::{
    audit::AuditEntry, auth::access::Caller, context::Context, dispatch, error::forward_problem,
    local::LocalQueues, messages::leases::LeaseGuard,
};

/// How long a request waits while its queue's name is being reassigned, and how often it is retried.
const REASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// An authorized request that any group can execute.
pub(crate) struct Call<'a> {
    pub(crate) cx: Context<'a>,
    pub(crate) id: OperationId,
    pub(crate) route: &'static Route,
    pub(crate) params: Params<'a>,
}

impl Call<'_> {
    /// Executes the request in this group.
    pub(crate) async fn execute(&self) -> RawResponse {
        let entry = AuditEntry::of_request(&self.cx, self.id, self.route, &self.params);
        let response = dispatch::execute(&self.cx, self.id, &self.params)
            .await
            .unwrap_or_else(Into::into);
        if let Some(entry) = entry {
            entry.respond(self.id, &response);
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
            _ => RequestKind::Other,
        };
        Forwarding {
            local,
            caller,
            raw,
            kind,
            queue,
        }
    }
}

/// What the loss of a request or its response between groups means for leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// It grants leases.
    Pull,
    /// It ends or extends leases.
    Settle,
    /// It does neither.
    Other,
}

/// A request of any protocol that may belong to another group.
pub struct Forwarding<'a> {
    /// This group.
    pub local: &'a LocalQueues,
    /// The client.
    pub caller: &'a Caller,
    /// What another group receives.
    pub raw: &'a RawRequest,
    /// Its effect on leases.
    pub kind: RequestKind,
    /// The queue whose share of the memory budget the response uses.
    pub queue: &'a str,
}

impl Forwarding<'_> {
    /// Returns the response of a group and, if that is another group, the version of its routing table.
    async fn at_group<F: Future<Output = RawResponse>>(
        &self,
        group: GroupId,
        execute: impl Fn() -> F,
    ) -> (RawResponse, u64) {
        if self.local.routing().is_none_or(|(home, _)| home == group) {
            return (execute().await, 0);
        }
        self.forward(group).await.unwrap_or_else(|problem| {
            // A settlement or a lease may have been lost between the groups (docs/adr/0015).
            if self.kind == RequestKind::Settle
                || (self.kind == RequestKind::Pull && problem.code() == Code::OutcomeUnknown)
            {
                self.local.report_incident();
            }
            (problem.into(), 0)
        })
    }

    /// Returns the response of the group that owns a queue's name. `execute` serves the request in this group.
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
            // "Not found" is final only if the name is not being reassigned and this node's table is current.
            let is_final = response.status() != StatusCode::NOT_FOUND
                || self.local.routing().is_none_or(|(_, table)| {
                    table.version >= version && table.taker(queue) == Some(owner)
                });
            if is_final || start.elapsed() >= REASSIGNMENT_TIMEOUT {
                return response;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn forward(&self, group: GroupId) -> Result<(RawResponse, u64), Problem> {
        let request = link::encode_request(self.caller, self.raw);
        let incoming = self.local.node()?.members().forward(group, request).await;
        let incoming = incoming.map_err(|error| forward_problem(group, error))?;
        let version = incoming.head().version;
        let guard = LeaseGuard::new(self.local, self.kind == RequestKind::Pull);
        let response = link::receive_response(self.local, self.queue, incoming).await?;
        guard.disarm();
        // A group of feature level 2 returns no body for a route that it lacks.
        if response.status() == StatusCode::NOT_FOUND
            && response.body().is_empty()
            && self.raw.method != Method::HEAD
        {
            let detail = format!("group {group} runs an older version without this endpoint");
            return Ok((Problem::new(Code::RouteNotFound, detail).into(), version));
        }
        Ok((response, version))
    }
}
