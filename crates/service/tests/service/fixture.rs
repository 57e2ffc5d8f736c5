//! Groups of one node each, and callers with given permissions.

use std::{
    fmt::Debug,
    sync::{Arc, OnceLock, mpsc},
};

use http::{HeaderMap, header};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use trellis_api::{
    Operation, Problem, RawRequest, RawResponse, Request,
    routes::{CreateToken, PutQueue},
};
use trellis_push::{Push, PushMetrics, PushSettings, UrlPolicy, ZoneRules};
use trellis_service::{AccessControl, Authenticator, Caller, Endpoints, QueueService, TokenPolicy};
use trellis_types::{AllowList, GroupId, Network, TubeName};

use trellis_harness::{Timers, nodes::Cluster};

const NODE: &str = "node";

pub(crate) struct Group {
    pub(crate) service: QueueService,
    cluster: Cluster,
}

impl Group {
    pub(crate) fn start() -> Self {
        Self::with_jobs_max(trellis_types::limits::JOBS_MAX_DEFAULT)
    }

    pub(crate) fn with_jobs_max(jobs_max: u64) -> Self {
        // Use production timers, because some tests wait for an unconfirmed lease to expire or for
        // a call to an unreachable group to time out.
        let mut cluster = Cluster::with_timers(&[NODE], Timers::Production);
        cluster.jobs_max = jobs_max;
        cluster.start(NODE);
        cluster.wait_ready(&[NODE]);
        let service = start_service(&cluster, NODE);
        Self { service, cluster }
    }

    /// Starts an empty node that waits for [`Self::add_member`], and returns its service.
    pub(crate) fn start_empty_node(&mut self, name: &str) -> QueueService {
        self.cluster.add_waiting_host(name, "absent");
        self.cluster.start(name);
        start_service(&self.cluster, name)
    }

    pub(crate) async fn add_member(&self, name: &str) {
        let members = self.cluster.node(NODE).cluster().clone();
        let address = self.cluster.address(name);
        while let Err(error) = members.add_member(&address).await {
            assert!(error.retryable, "{error}");
            tokio::task::yield_now().await;
        }
    }

    pub(crate) fn storage(&self) -> &trellis_harness::nodes::DataDir {
        self.cluster.dir(NODE)
    }

    /// Groups 0 and 1. Group 1 owns the queues whose names start with `far`.
    pub(crate) fn pair() -> [Self; 2] {
        let groups = [Self::start(), Self::start()];
        Self::join(&groups);
        groups
    }

    /// Joins two independent Raft groups into one sharded cluster.
    pub(crate) fn join(groups: &[Self; 2]) {
        let (first, address) = (
            groups[0].cluster.node(NODE),
            groups[1].cluster.address(NODE),
        );
        groups[0]
            .run(first.groups().add_group(&address))
            .expect("a second group");
        groups[0]
            .run(first.groups().place_tubes("far*", &[1], 0))
            .expect("a placement");
        for group in groups {
            group.cluster.wait("the routing table", |cluster| {
                let (_, table) = cluster.node(NODE).groups().routing()?;
                table
                    .put_target(&name("far"))
                    .filter(|owner| *owner == GroupId(1))
            });
        }
    }

    pub(crate) fn run<T: Debug>(&self, future: impl Future<Output = T>) -> T {
        self.cluster.block_on(NODE, future)
    }

    /// Polls a request once while the node's threads are blocked, so that it cannot complete
    /// however long the poll takes.
    pub(crate) fn begin(&self, request: &mut (impl Future + Unpin)) {
        self.run(async {
            let block_thread = |_| {
                let (sender, receiver) = mpsc::sync_channel(0);
                tokio::spawn(async move { while receiver.recv() == Ok(()) {} });
                sender.send(()).expect("the task runs");
                sender
            };
            let threads = Handle::current().metrics().num_workers();
            let _blocked: Vec<_> = (0..threads).map(block_thread).collect();
            assert!(futures::poll!(request).is_pending());
        });
    }

    pub(crate) fn wait(&self, what: &str, is_reached: impl Fn() -> bool) {
        self.cluster.wait(what, |_| is_reached().then_some(()));
    }

    pub(crate) fn call_as<O: Operation<Response: Debug>>(
        &self,
        caller: &Caller,
        request: Request<O>,
    ) -> Result<O::Response, Problem> {
        self.run(self.service.call(caller, request))
    }

    /// Sends a request with all permissions.
    pub(crate) fn call<O: Operation<Response: Debug>>(
        &self,
        request: Request<O>,
    ) -> Result<O::Response, Problem> {
        self.call_as(&Caller::node(), request)
    }

    pub(crate) fn call_raw(&self, caller: &Caller, raw: &RawRequest) -> RawResponse {
        self.run(self.service.call_raw(caller, raw))
    }

    pub(crate) fn create_queue(&self, queue: &str) -> TubeName {
        self.call(PutQueue::request(name(queue), body(json!({}))))
            .expect("a queue");
        name(queue)
    }

    /// A caller with a new replicated token, or without a token if there are no permissions.
    pub(crate) fn caller(&self, permissions: &[&str]) -> Caller {
        let mut headers = HeaderMap::new();
        if !permissions.is_empty() {
            let created = self.call(CreateToken::request(
                (),
                body(json!({"name": "test", "rights": permissions})),
            ));
            let bearer = format!("Bearer {}", created.expect("a token").token);
            headers.insert(header::AUTHORIZATION, bearer.parse().expect("a header"));
        }
        let access = AccessControl::new(AllowList::default(), TokenPolicy::All, None);
        let authenticator = Authenticator::new(self.service.local().clone(), access);
        self.run(authenticator.authenticate(Endpoints::LOOPBACK, &headers))
            .expect("a caller")
    }
}

fn start_service(cluster: &Cluster, name: &str) -> QueueService {
    start_service_with(ZoneRules::default(), cluster, name)
}

pub(crate) fn start_service_with(
    zone_rules: ZoneRules,
    cluster: &Cluster,
    name: &str,
) -> QueueService {
    let node = cluster.node(name);
    let loopback: Network = "127.0.0.0/8".parse().expect("a network");
    let settings = PushSettings {
        url_policy: UrlPolicy::new([loopback].into_iter().collect()),
        default_zone: "UTC".to_owned(),
        zone_rules,
        webhooks_max: 2_000,
        webhook_bytes: 128 << 20,
        schedule_updates_max: 256,
    };
    let push = cluster.block_on(name, async {
        Push::start(node.clone(), settings, PushMetrics::default())
    });
    let service = QueueService::new(
        Arc::new(OnceLock::from(node.clone())),
        Arc::new(OnceLock::from(push)),
        None,
        Default::default(),
    );
    node.groups().set_peer_api(Arc::new(service.clone()));
    service
}

pub(crate) fn name(queue: &str) -> TubeName {
    TubeName::parse(queue.as_bytes()).expect("a queue name")
}

pub(crate) fn body<T: DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).expect("a request body")
}

/// A request whose path parameters all have the value `resource`.
pub(crate) fn raw(route: &trellis_api::Route, resource: &str, body: &str) -> RawRequest {
    let parameters = ["{queue}", "{schedule}", "{id}"].iter();
    let target = parameters.fold(route.path.to_owned(), |path, parameter| {
        path.replace(parameter, resource)
    });
    RawRequest {
        method: route.method.clone(),
        body: body.to_owned().into(),
        ..RawRequest::get(target)
    }
}
