//! The path of every request: authorize it, choose the group, then execute or forward it.

use std::sync::{Arc, OnceLock};

use http::Method;
use tokio::time::sleep;
use trellis_api::{
    Operation, PathParams as _, Placement, Problem, RawRequest, RawResponse, Request, Route, Scope,
    delivery::{Lease, Pull, PulledMessages},
    fields::{parse_id, parse_json},
    parse_response,
    permissions::Permission,
    routes::{self, OperationId},
    schedules::ScheduleName,
};
use trellis_node::Node;
use trellis_push::Push;
use trellis_types::{GroupId, TubeName};

use crate::{
    audit::AuditEntry,
    auth::{
        access::Caller,
        authenticator::{Authenticator, VERIFY_INTERVAL},
    },
    budget::{Capacity, Permit},
    context::Context,
    local::LocalQueues,
    report_refusals,
    routing::{
        forward::{AuthorizedRequest, release_request},
        placement::{TOKEN_GROUP, is_final_without_routing},
        schedules,
    },
    worker::{auth::WorkerAuth, session::WorkerSession, transport::WorkerTransport},
};

/// The managed queues of all groups. Each instance has its own response budget, which its clones
/// share.
#[derive(Clone)]
pub struct QueueService {
    local: LocalQueues,
}

impl QueueService {
    /// Requests fail with `not_serving` until `node` and `push` are set.
    pub fn new(
        node: Arc<OnceLock<Node>>,
        push: Arc<OnceLock<Push>>,
        price_per_million: Option<f64>,
        capacity: Capacity,
    ) -> Self {
        Self {
            local: LocalQueues::new(node, push, price_per_million, capacity),
        }
    }

    /// Returns access to the queues of this node's group, without authorization.
    pub fn local(&self) -> &LocalQueues {
        &self.local
    }

    /// As [`Self::call_raw`], with a typed request and response.
    pub async fn call<O: Operation>(
        &self,
        caller: &Caller,
        request: Request<O>,
    ) -> Result<O::Response, Problem> {
        parse_response(&self.call_raw(caller, &request.encode()).await)
    }

    /// Checks the route's permission, so that a frontend need not read the body of a request that
    /// it must refuse.
    pub fn authorize(&self, caller: &Caller, head: &RawRequest) -> Result<(), Problem> {
        match routes::find(head) {
            Some((id, route, params)) => {
                authorize_request(caller, head, id, route, params.get("queue").ok().as_deref())
            }
            None => Ok(()),
        }
    }

    /// As [`Self::call_raw`], but verifies the caller's token again if it may have been revoked
    /// while the body arrived or a pull waited. `raw` must have the headers from which
    /// `authenticator` identified the caller.
    pub async fn call_client(
        &self,
        authenticator: &Authenticator,
        caller: &Caller,
        raw: &RawRequest,
    ) -> RawResponse {
        let verify = async || {
            if !caller.is_stale() {
                return Ok(());
            }
            self.authorize(
                &authenticator
                    .authenticate(caller.endpoints(), &raw.headers)
                    .await?,
                raw,
            )
        };
        if let Err(problem) = verify().await {
            return problem.into();
        }
        let Some((OperationId::PullMessages, _, params)) = routes::find(raw) else {
            return self.call_raw(caller, raw).await;
        };
        let is_long_poll = parse_json::<Pull>(&raw.body).is_ok_and(|pull| pull.wait_s > Some(0));
        let _connection = match is_long_poll
            .then(|| self.local.reserve_connection(caller))
            .transpose()
        {
            Ok(permit) => permit,
            Err(problem) => return problem.into(),
        };
        let revoked = async {
            loop {
                sleep(VERIFY_INTERVAL).await;
                if let Err(problem) = verify().await {
                    return problem;
                }
            }
        };
        let response = tokio::select! {
            biased;
            response = self.call_raw(caller, raw) => response,
            problem = revoked, if caller.has_token() => return problem.into(),
        };
        let Err(problem) = verify().await else {
            return response;
        };
        if let (Ok(queue), Ok(pulled)) = (TubeName::decode(&params), parse_response(&response)) {
            let PulledMessages {
                messages, replayed, ..
            } = pulled;
            // Replayed leases are not released, because an earlier response may have delivered them
            // to the worker.
            let leases = messages
                .into_iter()
                .filter_map(|message| message.lease_id)
                .filter(|_| !replayed);
            Box::pin(self.release(queue, leases.map(Lease).collect())).await;
        }
        problem.into()
    }

    /// Releases leases that no client will receive, in whichever group owns the queue. If that
    /// fails, it reports an incident so that their expiry does not count as a failure.
    pub async fn release(&self, queue: TubeName, leases: Vec<Lease>) {
        if leases.is_empty() {
            return;
        }
        let request = release_request(&queue, leases);
        if self.call(&Caller::node(), request).await.is_err() {
            self.local.report_incident(&queue);
        }
    }

    /// Authorizes a request and executes it in the responsible group. Its body is forwarded
    /// unchanged. Dropping the future cancels a waiting pull.
    pub async fn call_raw(&self, caller: &Caller, raw: &RawRequest) -> RawResponse {
        let Some((id, route, params)) = routes::find(raw) else {
            return Problem::no_route(raw.path()).into();
        };
        let queue = params.get("queue").ok();
        if let Err(problem) = authorize_request(caller, raw, id, route, queue.as_deref()) {
            return problem.into();
        }
        let local = self.local.for_request(caller, route, raw);
        let call = AuthorizedRequest {
            cx: Context {
                local: &local,
                caller,
                raw,
            },
            id,
            route,
            params,
        };
        if caller.is_forwarded() {
            return call.execute().await;
        }
        if !self.local.has_groups() {
            let response = call.execute().await;
            if is_final_without_routing(&self.local, raw.method == Method::GET, response.status()) {
                return response;
            }
        }
        // Boxed, because the state of forwarding would otherwise be copied with every request.
        Box::pin(self.route(&call, queue.as_deref())).await
    }

    /// Executes a request in the group that is responsible for it.
    async fn route(&self, call: &AuthorizedRequest<'_>, queue: Option<&str>) -> RawResponse {
        // An invalid name has no owner. Executing the request here reports the error.
        match call.route.placement {
            Placement::QueueOwner => {
                match queue.and_then(|name| TubeName::parse(name.as_bytes()).ok()) {
                    Some(queue) => call.at_owner(&queue).await,
                    None => call.execute().await,
                }
            }
            Placement::ScheduleOwner => match ScheduleName::decode(&call.params) {
                Ok(ScheduleName(name)) => schedules::route(call, &name).await,
                Err(_) => call.execute().await,
            },
            Placement::MessageOwner => match self.group_of_message(call) {
                Some(group) => call.at_group(group).await.0,
                None => call.execute().await,
            },
            Placement::TokenGroup => call.at_group(TOKEN_GROUP).await.0,
            Placement::AllGroups => call.execute().await,
        }
    }

    /// Returns the group that assigned the message ID in the path, or `None` if the ID is invalid
    /// or that group is not in the cluster.
    fn group_of_message(&self, call: &AuthorizedRequest<'_>) -> Option<GroupId> {
        let group = parse_id("id", &call.params.get("id").ok()?).ok()?.group();
        let (_, table) = self.local.routing()?;
        (!table.group(group)?.addresses.is_empty()).then_some(group)
    }

    /// Checks that the caller may open a worker session, and reserves its connection.
    pub fn authorize_worker(&self, caller: &Caller) -> Result<Permit, Problem> {
        authorize(caller, &routes::Work::ROUTE, None)?;
        self.local.reserve_connection(caller)
    }

    /// Serves a worker until it disconnects or this node stops.
    pub async fn serve_worker(&self, auth: WorkerAuth, transport: impl WorkerTransport) {
        WorkerSession::new(self.local.clone(), auth)
            .run(transport)
            .await;
    }
}

/// As [`authorize`]. It also writes a refused administrative change to the audit log, and counts a
/// refused failure report.
fn authorize_request(
    caller: &Caller,
    head: &RawRequest,
    id: OperationId,
    route: &Route,
    queue: Option<&str>,
) -> Result<(), Problem> {
    authorize(caller, route, queue).inspect_err(|problem| {
        if matches!(id, OperationId::ReportFailure) {
            report_refusals::count(problem.code());
        }
        if let Some(entry) = AuditEntry::for_head(caller, head, id) {
            entry.refuse();
        }
    })
}

/// Checks the route's own permission. Operations check any other queues that they touch.
fn authorize(caller: &Caller, route: &Route, queue: Option<&str>) -> Result<(), Problem> {
    Ok(caller.check(match route.scope {
        Scope::Queue => Permission::Queue(route.access, queue.unwrap_or("*")),
        Scope::AnyQueue => Permission::AnyQueue(route.access),
        Scope::AllQueues => Permission::Queue(route.access, "*"),
    })?)
}
