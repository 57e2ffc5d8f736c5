//! Executes a request in a given group. A request is forwarded at most once, and its response is returned unchanged.

use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use tokio::time::sleep;
use trellis_api::{Code, Params, Problem, RawResponse, Route, routes::OperationId};
use trellis_types::{GroupId, TubeName};

use super::link;
use crate::{
    audit::AuditEntry, context::Context, dispatch, error::forward_problem,
    messages::leases::LeaseGuard,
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

    /// Returns the response of a group and, if that is another group, the version of its routing table.
    pub(crate) async fn at_group(&self, group: GroupId) -> (RawResponse, u64) {
        if self
            .cx
            .local
            .routing()
            .is_none_or(|(home, _)| home == group)
        {
            return (self.execute().await, 0);
        }
        self.forward(group).await.unwrap_or_else(|problem| {
            // A settlement or a lease may have been lost between the groups (docs/adr/0015).
            if self.id == OperationId::SettleMessages
                || (self.id == OperationId::PullMessages && problem.code() == Code::OutcomeUnknown)
            {
                self.cx.local.report_incident();
            }
            (problem.into(), 0)
        })
    }

    /// Returns the response of the group that owns a queue's name.
    pub(crate) async fn at_owner(&self, queue: &TubeName) -> RawResponse {
        let start = Instant::now();
        loop {
            let owner = self
                .cx
                .local
                .routing()
                .map(|(_, table)| table.owner(queue))
                .unwrap_or_default();
            let (response, version) = self.at_group(owner).await;
            // "Not found" is final only if the name is not being reassigned and this node's table is current.
            let is_final = response.status() != StatusCode::NOT_FOUND
                || self.cx.local.routing().is_none_or(|(_, table)| {
                    table.version >= version && table.taker(queue) == Some(owner)
                });
            if is_final || start.elapsed() >= REASSIGNMENT_TIMEOUT {
                return response;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn forward(&self, group: GroupId) -> Result<(RawResponse, u64), Problem> {
        let request = link::encode_request(self.cx.caller, self.cx.raw);
        let incoming = self
            .cx
            .local
            .node()?
            .members()
            .forward(group, request)
            .await;
        let incoming = incoming.map_err(|error| forward_problem(group, error))?;
        let version = incoming.head().version;
        let guard = LeaseGuard::new(self.cx.local, self.id == OperationId::PullMessages);
        let queue = self.params.get("queue").unwrap_or_default();
        let response = link::receive_response(self.cx.local, &queue, incoming).await?;
        guard.disarm();
        // A group of feature level 2 returns no body for a route that it lacks.
        if response.status() == StatusCode::NOT_FOUND
            && response.body().is_empty()
            && self.cx.raw.method != Method::HEAD
        {
            let detail = format!("group {group} runs an older version without this endpoint");
            return Ok((Problem::new(Code::RouteNotFound, detail).into(), version));
        }
        Ok((response, version))
    }
}
