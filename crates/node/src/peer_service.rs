use std::sync::Arc;

use futures::stream::BoxStream;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};
use tracing::{info, warn};
use trellis_consensus::{Consensus, Member};
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::{Lane, Start, pb, pb::peer_server::Peer, sender};
use trellis_types::{NodeId, Run};

use crate::membership::{
    CHANGE_TIMEOUT, CoreView, Known, SharedState, changes, convert, copies, missing, shown,
    succession, successor,
};
use crate::upkeep::reports;

/// Methods that a node answers whoever asks and for whomever: they are how nodes get to know
/// each other. Their handlers look at cluster and id themselves.
pub(crate) const ANY_CLUSTER: &[&str] = &[
    "/trellis.v1.Peer/Hello",
    "/trellis.v1.Peer/Bind",
    "/trellis.v1.Peer/Invite",
    "/trellis.v1.Link/Sessions",
    "/trellis.v1.Link/Adopt",
    "/trellis.v1.Link/Order",
    "/trellis.v1.Link/Pass",
    "/trellis.v1.Link/Work",
    "/trellis.v1.Link/Probe",
];

/// Methods of the own cluster that may come without knowing this node's id.
pub(crate) const ANY_TARGET: &[&str] = &["/trellis.v1.Peer/Join", "/trellis.v1.Peer/Change"];

/// The one `Peer` service of a node: membership answers here, the rest is the core's.
pub(crate) struct PeerService {
    state: Arc<SharedState>,
}

impl PeerService {
    pub(crate) fn new(state: Arc<SharedState>) -> Self {
        Self { state }
    }

    fn core(&self) -> Result<&dyn CoreView, Status> {
        let core = self.state.core.get().map(|core| &**core);
        core.ok_or_else(|| Status::unavailable("this node is still starting"))
    }

    /// What others must be told that the asker's disk holds at least.
    fn known(&self, asker: NodeId) -> Known {
        let mut known = self.state.table.known(asker);
        if let Some(consensus) = self.state.consensus.get() {
            let origin = consensus.with_machine(|machine| machine.origin(asker));
            let run = origin.map_or(Run(0), |origin| origin.highest_run);
            known.run = Run(known.run.0.max(run.0));
        }
        known
    }

    /// Whether the asker's id is out of the cluster for ever.
    fn removed(&self, asker: NodeId, its_membership: Option<u64>) -> bool {
        let Some(consensus) = self.state.consensus.get() else {
            return false;
        };
        if self.state.observed.is_retired(asker) {
            return true;
        }
        // It was a member once, and what a majority agreed on since does not name it.
        let agreed = consensus.membership();
        let committed = agreed
            .position
            .as_ref()
            .is_some_and(|position| position.index <= consensus.committed());
        let older = |its: u64| {
            agreed
                .position
                .as_ref()
                .is_some_and(|ours| its < ours.index)
        };
        committed && its_membership.is_some_and(older) && !agreed.members.contains_key(&asker)
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn hello(
        &self,
        request: Request<pb::HelloRequest>,
    ) -> Result<Response<pb::HelloReply>, Status> {
        let state = &self.state;
        let request = request.into_inner();
        let asker = NodeId(request.from);
        let ours = state.cluster();
        let theirs = request.cluster.as_deref().and_then(convert::cluster_id);
        let same = theirs.is_none() || theirs == ours;
        if same && asker == state.id() {
            copies::meet(state, &request).await;
        }
        let succeeds = state.identity.succeeds();
        if theirs.is_some() && theirs == succeeds {
            successor::asked(state, &request);
        } else if let (false, Some(theirs), Some(member)) =
            (same, theirs, request.looks_for.clone())
        {
            missing::asked_for(state, theirs, &member.into(), &request.address);
        }
        if !same && ours.is_some() {
            let (ours, theirs) = (shown(ours), shown(theirs));
            warn!(ours, theirs, node = %asker, name = request.name, "handshake from a node of another cluster");
        }
        let mut known = if same {
            self.known(asker)
        } else {
            Known::default()
        };
        let mut twin = None;
        if theirs.is_some() && theirs == ours && asker != state.id() {
            let start = Start(request.start);
            twin = copies::twin(state, asker, start, &request.address).await;
            if twin.is_some() && start == Start::UNKNOWN {
                // What an older version understands: that its folder is an old copy.
                known.run.0 += 1;
            }
            if twin.is_none()
                && let Some(consensus) = state.consensus.get()
                && consensus.moved(asker, &request.address)
            {
                let (name, address) = (request.name, request.address);
                info!(node = %asker, name, address, "a member reported a new address");
            }
        }
        let last_log = state.consensus.get().and_then(Consensus::last_log);
        Ok(Response::new(pb::HelloReply {
            from: state.id().0,
            name: state.name().to_owned(),
            cluster: ours.map(convert::cluster_bytes),
            formed: state.formed(),
            leads: state.leads().is_some(),
            leader: state.leader().map(|leader| leader.0),
            membership: Some((&state.membership()).into()),
            run: known.run.0,
            term: known.term,
            flushed: known.flushed,
            removed: same && self.removed(asker, request.membership_index),
            clock: state.core.get().map(|core| core.clock_report()),
            version: state.version.clone(),
            start: state.shared().starts().own().0,
            serving_ms: u64::try_from(state.serving().as_millis()).unwrap_or(u64::MAX),
            twin,
            awaits: successor::awaited(state),
            succeeds: succeeds.map(convert::cluster_bytes),
            last_log: last_log.map(Into::into),
            draining: *state.draining.borrow(),
        }))
    }

    async fn bind(
        &self,
        request: Request<pb::BindRequest>,
    ) -> Result<Response<pb::BindReply>, Status> {
        let state = &self.state;
        let request = convert::bind_request(request.into_inner())
            .ok_or_else(|| Status::invalid_argument("a cluster ID must have 16 bytes"))?;
        let _one = state.binding.lock().await;
        let allowed = state
            .forming
            .may_bind(state.formed(), state.cluster(), &request);
        let refused = match allowed {
            Ok(()) => state
                .bind(request.cluster)
                .await
                .err()
                .map(|error| error.to_string()),
            Err(refusal) => Some(refusal.to_string()),
        };
        if let Some(refused) = &refused {
            warn!(from = request.from, cluster = %request.cluster, refused, "refused to bind to a cluster");
        }
        let (node, name) = (state.id().0, state.name().to_owned());
        Ok(Response::new(pb::BindReply {
            node,
            name,
            refused,
            level: FEATURE_LEVEL,
        }))
    }

    async fn invite(
        &self,
        request: Request<pb::InviteRequest>,
    ) -> Result<Response<pb::InviteReply>, Status> {
        let state = &self.state;
        let request = request.into_inner();
        let asked = convert::cluster_id(&request.cluster)
            .ok_or_else(|| Status::invalid_argument("a cluster ID must have 16 bytes"))?;
        let name = state.name().to_owned();
        let refused = match state.cluster() {
            Some(own) if state.formed() && own == asked => {
                Some(format!("{name} is already a member of this cluster"))
            }
            Some(own) if state.formed() => Some(format!(
                "{name} is a member of cluster {own}; to move it, start it with an empty data directory and `join`"
            )),
            Some(own) if own != asked => Some(format!(
                "{name} is bound to cluster {own}; if that cluster was never formed, run `trellis member unbind` on \
                 {name}"
            )),
            _ => {
                // At most as many as one message holds, and only the newest invitation counts.
                *state.invited.lock() = request.via;
                state.bell.notify_one();
                None
            }
        };
        Ok(Response::new(pb::InviteReply {
            node: state.id().0,
            name,
            refused,
        }))
    }

    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::ChangeReply>, Status> {
        let request = request.into_inner();
        let member = request.member.clone().map(Member::from);
        let member =
            member.ok_or_else(|| Status::invalid_argument("the join request has no member"))?;
        let state = &self.state;
        if state.leads().is_some() {
            let outcome = changes::take_in(state, member, request.level).await;
            return Ok(Response::new(changes::reply(outcome)));
        }
        let Some((leader, address)) = changes::leader_address(state, request.hops) else {
            return Ok(Response::new(changes::no_leader(state)));
        };
        let passed_on = pb::JoinRequest {
            hops: request.hops - 1,
            ..request
        };
        let mut peer = state.peers.peer(leader, &address, Lane::Control)?;
        match timeout(CHANGE_TIMEOUT, peer.join(passed_on)).await {
            Ok(answer) => answer,
            Err(_) => Err(Status::deadline_exceeded("the leader does not respond")),
        }
    }

    async fn change(
        &self,
        request: Request<pb::ChangeRequest>,
    ) -> Result<Response<pb::ChangeReply>, Status> {
        changes::change(&self.state, request.into_inner())
            .await
            .map(Response::new)
    }

    type LifelineStream = BoxStream<'static, Result<pb::LifelineReply, Status>>;

    async fn lifeline(
        &self,
        _: Request<pb::LifelineRequest>,
    ) -> Result<Response<Self::LifelineStream>, Status> {
        Ok(Response::new(Box::pin(futures::stream::pending())))
    }

    async fn gone(
        &self,
        request: Request<pb::GoneRequest>,
    ) -> Result<Response<pb::GoneReply>, Status> {
        let pb::GoneRequest { leader, term } = request.into_inner();
        let reply = succession::give_opinion(&self.state, NodeId(leader), term).await;
        Ok(Response::new(reply))
    }

    type ForwardStream = BoxStream<'static, Result<pb::ForwardDown, Status>>;

    async fn forward(
        &self,
        request: Request<Streaming<pb::ForwardUp>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        // Batches are taken of the origins of who sends them only.
        let from = sender(request.metadata()).ok_or_else(|| {
            Status::unauthenticated("the batch stream does not identify its sender")
        })?;
        self.core()?
            .forward(from, request.into_inner())
            .map(Response::new)
    }

    async fn read_index(
        &self,
        _: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexReply>, Status> {
        self.core()?.read_index().await.map(Response::new)
    }

    async fn census(
        &self,
        request: Request<pb::CensusRequest>,
    ) -> Result<Response<pb::CensusReply>, Status> {
        self.core()?
            .census(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn has_session(
        &self,
        request: Request<pb::Session>,
    ) -> Result<Response<pb::HasSessionReply>, Status> {
        Ok(Response::new(
            self.core()?.has_session(request.into_inner()),
        ))
    }

    async fn report(
        &self,
        request: Request<pb::ReportRequest>,
    ) -> Result<Response<pb::ReportReply>, Status> {
        let report = request
            .into_inner()
            .report
            .ok_or_else(|| Status::invalid_argument("the report is empty"))?;
        reports::answer(&self.state, report).map(Response::new)
    }
}
