//! Collects the statistics that each node counts by itself.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use trellis_queue::ServerView;
use trellis_rpc::pb;
use trellis_types::{NodeId, TubeName};
use trellis_wire::beanstalk::Counted;

use super::{Inner, Running};
use crate::{Counters, ServerStats, origin::Phase};

/// How long a node that starts or stops waits for the others to exchange totals.
const SHARE_TIMEOUT: Duration = Duration::from_millis(500);

/// What the front ends of all nodes that answered count.
#[derive(Debug, Default)]
pub(crate) struct Census {
    counters: Counters,
    pub(crate) using: u64,
    pub(crate) watching: u64,
    /// Clients that wait for the tube and for one of another group.
    pub(crate) waiting: u64,
    /// Clients that wait in several groups.
    spanning: u64,
    /// Members that did not answer in time, by name. Never summed as zero without being named.
    silent: Vec<String>,
}

/// Asks all members at once, with one deadline. Without a tube, the cumulative counters include absent members.
pub(crate) async fn gather(
    core: &Arc<Inner>,
    running: &Running,
    tube: Option<&TubeName>,
) -> Census {
    let request = pb::CensusRequest {
        tube: tube.map(|tube| tube.as_str().to_owned().into_bytes().into()),
        totals: match tube {
            Some(_) => Vec::new(),
            None => core.merge_totals(&[]),
        },
    };
    let mut census = Census::default();
    census.add(&core.census(tube));
    for answer in ask_others(core, running, &request, core.settings.census_timeout).await {
        match answer {
            Ok(reply) => census.add(&reply),
            Err(name) => census.silent.push(name),
        }
    }
    census.silent.sort();
    if tube.is_none() {
        core.totals.lock().sum_into(&mut census.counters);
        // The totals that the client is about to see must survive the loss of this node, too.
        let (core, running) = (core.clone(), running.clone());
        tokio::spawn(async move { share_totals(&core, &running).await });
    }
    census
}

/// Exchanges totals with the other members.
pub(super) async fn share_totals(core: &Inner, running: &Running) {
    let request = pb::CensusRequest {
        tube: None,
        totals: core.merge_totals(&[]),
    };
    ask_others(core, running, &request, SHARE_TIMEOUT).await;
}

/// Fetches what earlier processes of this node have counted, as soon as it is in contact with its cluster.
pub(super) async fn restore_totals(core: Arc<Inner>, running: Running) {
    let mut phase = core.phase.subscribe();
    if phase
        .wait_for(|phase| matches!(phase, Phase::Open(_)))
        .await
        .is_ok()
    {
        share_totals(&core, &running).await;
    }
}

/// Returns the reply of each other member, or its name if there is none. Members that the leader has suspended or
/// expired are not asked.
async fn ask_others(
    core: &Inner,
    running: &Running,
    request: &pb::CensusRequest,
    limit: Duration,
) -> Vec<Result<pb::CensusReply, String>> {
    let members = running.consensus.membership().members;
    let others = members.into_values().filter(|member| member.id != core.me);
    let asked = others.map(async |member| {
        let origin = running
            .consensus
            .with_machine(|machine| machine.origin(member.id));
        if origin.is_some_and(|origin| origin.suspended || origin.open.is_none()) {
            return Err(member.name);
        }
        let reply = running.peers.census(member.id, request.clone());
        let Ok(Ok(mut reply)) = tokio::time::timeout(limit, reply).await else {
            return Err(member.name);
        };
        if !request.totals.is_empty() {
            if reply.totals.is_empty() {
                // Release 0.2.0 reports only the counters of its current process.
                reply.totals.push(pb::NodeTotals {
                    node: member.id.0,
                    commands: reply.commands.clone(),
                    connections: reply.connections_total,
                });
            }
            core.totals.lock().merge(&reply.totals);
        }
        Ok(reply)
    });
    join_all(asked).await
}

impl Inner {
    /// Merges another node's totals and this node's current counters, and returns the result.
    pub(super) fn merge_totals(&self, reported: &[pb::NodeTotals]) -> Vec<pb::NodeTotals> {
        let counters = self.with_origin(|origin| origin.counters);
        let mut totals = self.totals.lock();
        totals.merge(reported);
        totals.update(self.me, &counters);
        totals.report()
    }
}

impl Census {
    fn add(&mut self, reply: &pb::CensusReply) {
        self.counters.add(&Counters::from(reply));
        self.using = self.using.saturating_add(reply.using);
        self.watching = self.watching.saturating_add(reply.watching);
        self.waiting = self.waiting.saturating_add(reply.waiting);
        self.spanning = self.spanning.saturating_add(reply.spanning);
    }

    pub(crate) fn server_stats(
        self,
        core: &Inner,
        running: &Running,
        view: ServerView,
    ) -> ServerStats {
        let membership = running.consensus.membership();
        let leader = leader_of(core.me, *running.consensus.role().borrow());
        let name = |id: NodeId| {
            membership
                .members
                .get(&id)
                .map(|member| member.name.clone())
        };
        ServerStats {
            view: ServerView {
                waiting: view.waiting.saturating_add(self.spanning),
                ..view
            },
            counters: self.counters,
            body_bytes_max: core.settings.body_bytes_max,
            draining: core.with_origin(|origin| origin.draining),
            uptime_seconds: crate::since(core.started).as_secs(),
            node: name(core.me).unwrap_or_else(|| core.me.to_string()),
            leader: leader.and_then(name),
            members: membership.members.len() as u64,
            silent: self.silent,
            silent_groups: None,
        }
    }
}

fn leader_of(me: NodeId, role: trellis_consensus::Role) -> Option<NodeId> {
    use trellis_consensus::Role;
    match role {
        Role::Leader { .. } => Some(me),
        Role::Follower { leader, .. } | Role::Learner { leader, .. } => leader,
        Role::Candidate { .. } | Role::Stopped => None,
    }
}

impl From<&pb::CensusReply> for Counters {
    fn from(reply: &pb::CensusReply) -> Self {
        let mut commands = [0; Counted::ALL.len()];
        for (mine, theirs) in commands.iter_mut().zip(&reply.commands) {
            *mine = *theirs;
        }
        Self {
            commands,
            connections: reply.connections,
            producers: reply.producers,
            workers: reply.workers,
            connections_total: reply.connections_total,
        }
    }
}

impl Counters {
    pub(crate) fn reply(&self, (using, watching): (u64, u64)) -> pb::CensusReply {
        pb::CensusReply {
            commands: self.commands.to_vec(),
            connections: self.connections,
            producers: self.producers,
            workers: self.workers,
            connections_total: self.connections_total,
            using,
            watching,
            waiting: 0,
            spanning: 0,
            totals: Vec::new(),
        }
    }
}
