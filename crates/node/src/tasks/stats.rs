//! Collects the counters that each node keeps locally, for `stats` and `stats-tube` (design 8.3).

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use trellis_consensus::time;
use trellis_queue::ServerView;
use trellis_rpc::pb;
use trellis_types::{NodeId, TubeName};

use crate::{
    Counters, ServerStats,
    context::{NodeContext, RunningParts},
    session::Phase,
};

/// How long a call that does not serve `stats` waits for each other member.
pub(crate) const SHARE_TIMEOUT: Duration = Duration::from_millis(500);

/// The sum of the local counters of all members that responded.
#[derive(Debug, Default)]
pub(crate) struct ClusterCounters {
    counters: Counters,
    /// The number of connections that use the requested tube.
    pub(crate) using: u64,
    /// The number of connections that watch the requested tube.
    pub(crate) watching: u64,
    /// The number of reserves that wait for the requested tube and span several groups. The state
    /// machine does not know them.
    pub(crate) waiting: u64,
    /// The number of clients of these members that wait in several groups.
    multi_group_waiters: u64,
    /// The names of the members that did not respond. They are reported so that an incomplete sum
    /// can be recognized.
    unresponsive: Vec<String>,
}

/// Queries the members concurrently and sums their counters. Without a tube, the cumulative
/// counters also include the last known totals of unreachable and former members.
pub(crate) async fn collect_counters(
    context: &Arc<NodeContext>,
    running: &RunningParts,
    tube: Option<&TubeName>,
) -> ClusterCounters {
    let request = pb::CensusRequest {
        tube: tube.map(|tube| tube.as_str().to_owned().into_bytes().into()),
        totals: match tube {
            Some(_) => Vec::new(),
            None => context.merge_totals(&[]),
        },
        ..pb::CensusRequest::default()
    };
    let mut cluster = ClusterCounters::default();
    cluster.add(&context.local_counters(tube));
    for result in query_members(context, running, &request, context.settings.stats_timeout).await {
        match result {
            Ok(reply) => cluster.add(&reply),
            Err(name) => cluster.unresponsive.push(name),
        }
    }
    cluster.unresponsive.sort();
    if tube.is_none() {
        context.totals.lock().sum_into(&mut cluster.counters);
        // Pass the totals on, so that a later `stats` shows no lower values if this node fails.
        let (context, running) = (context.clone(), running.clone());
        tokio::spawn(async move { share_totals(&context, &running).await });
    }
    cluster
}

/// Returns the clients that have recently polled for jobs on the members that respond, and whether
/// any member truncated its list or did not respond.
pub(crate) async fn collect_pollers(
    context: &NodeContext,
    running: &RunningParts,
    tube: Option<&TubeName>,
) -> (Vec<pb::Poller>, bool) {
    let request = pb::CensusRequest {
        tube: tube.map(|tube| tube.as_str().to_owned().into_bytes().into()),
        lists_pollers: true,
        ..pb::CensusRequest::default()
    };
    let replies = query_members(context, running, &request, SHARE_TIMEOUT).await;
    let mut all = context.with_sessions(|sessions| sessions.pollers(tube, time::now()));
    all.has_more_pollers |= replies.iter().any(Result::is_err);
    for reply in replies.into_iter().flatten() {
        all.pollers.extend(reply.pollers);
        all.has_more_pollers |= reply.has_more_pollers;
    }
    (all.pollers, all.has_more_pollers)
}

/// Exchanges totals and refused failure reports with the other members.
pub(crate) async fn share_totals(context: &NodeContext, running: &RunningParts) {
    let request = pb::CensusRequest {
        totals: context.merge_totals(&[]),
        refused_reports: context.refused_reports.lock().encode(),
        ..pb::CensusRequest::default()
    };
    query_members(context, running, &request, SHARE_TIMEOUT).await;
}

/// Fetches the totals of this node's earlier processes from its peers, as soon as its first
/// incarnation is open.
pub(crate) async fn restore_totals(context: Arc<NodeContext>, running: RunningParts) {
    let mut phase = context.phase.subscribe();
    if phase
        .wait_for(|phase| matches!(phase, Phase::Open(_)))
        .await
        .is_ok()
    {
        share_totals(&context, &running).await;
    }
}

/// Returns the reply of each other member, or its name if there is no reply. Members that the
/// leader has suspended, expired or found lagging are not queried.
pub(crate) async fn query_members(
    context: &NodeContext,
    running: &RunningParts,
    request: &pb::CensusRequest,
    timeout: Duration,
) -> Vec<Result<pb::CensusReply, String>> {
    let members = running.consensus.membership().members;
    let others = members
        .into_values()
        .filter(|member| member.id != context.node_id);
    let queries = others.map(async |member| {
        let incarnation = running
            .consensus
            .with_machine(|machine| machine.incarnation(member.id));
        if incarnation.is_some_and(|incarnation| {
            incarnation.suspended || incarnation.lagging || incarnation.open.is_none()
        }) {
            return Err(member.name);
        }
        let reply = running.peers.fetch_counters(member.id, request.clone());
        let Ok(Ok(reply)) = tokio::time::timeout(timeout, reply).await else {
            return Err(member.name);
        };
        if !request.totals.is_empty() {
            context.totals.lock().merge(&reply.totals);
        }
        context.refused_reports.lock().merge(&reply.refused_reports);
        Ok(reply)
    });
    join_all(queries).await
}

impl NodeContext {
    /// Merges `reported` and this node's current counters into the table of totals, and returns the
    /// whole table.
    pub(crate) fn merge_totals(&self, reported: &[pb::NodeTotals]) -> Vec<pb::NodeTotals> {
        let counters = self.with_sessions(|sessions| sessions.counters);
        let mut totals = self.totals.lock();
        totals.merge(reported);
        totals.update(self.node_id, &counters);
        totals.report()
    }
}

impl ClusterCounters {
    fn add(&mut self, reply: &pb::CensusReply) {
        self.counters.add(&Counters::from(reply));
        self.using = self.using.saturating_add(reply.using);
        self.watching = self.watching.saturating_add(reply.watching);
        self.waiting = self.waiting.saturating_add(reply.waiting);
        self.multi_group_waiters = self
            .multi_group_waiters
            .saturating_add(reply.multi_group_waiters);
    }

    pub(crate) fn into_server_stats(
        self,
        context: &NodeContext,
        running: &RunningParts,
        view: ServerView,
    ) -> ServerStats {
        let membership = running.consensus.membership();
        let leader = leader_id(context.node_id, *running.consensus.role().borrow());
        let name = |id: NodeId| {
            membership
                .members
                .get(&id)
                .map(|member| member.name.clone())
        };
        ServerStats {
            view: ServerView {
                waiting: view.waiting.saturating_add(self.multi_group_waiters),
                ..view
            },
            counters: self.counters,
            body_bytes_max: context.settings.body_bytes_max,
            draining: context.with_sessions(|sessions| sessions.is_in_drain_mode()),
            uptime_seconds: time::since(context.started_at).as_secs(),
            node: name(context.node_id).unwrap_or_else(|| context.node_id.to_string()),
            leader: leader.and_then(name),
            clusters: Vec::from_iter(running.peers.cluster().map(|id| id.to_string())),
            members: membership.members.len() as u64,
            silent: self.unresponsive,
            silent_groups: None,
        }
    }
}

fn leader_id(node_id: NodeId, role: trellis_consensus::Role) -> Option<NodeId> {
    use trellis_consensus::Role;
    match role {
        Role::Leader { .. } => Some(node_id),
        Role::Follower { leader, .. } | Role::Learner { leader, .. } => leader,
        Role::Candidate { .. } | Role::Stopped => None,
    }
}
