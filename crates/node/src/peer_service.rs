//! The gRPC service `Peer`. It handles the membership calls between nodes, and passes forward streams, read index
//! requests and statistics on to the data plane.

use std::sync::Arc;

use futures::stream::BoxStream;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};
use tracing::{info, warn};
use trellis_consensus::{Consensus, Member};
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::{BootId, ChannelKind, pb, pb::peer_server::Peer, sender_node};
use trellis_types::{Epoch, NodeId};

use crate::membership::{
    CHANGE_TIMEOUT, ClusterContext, DataPlaneControl, DurableProgress, admin, convert, duplicate,
    fast_election, format_cluster_id, missing, replacement,
};
use crate::upkeep::reports;

/// The methods that accept any cluster ID and any target node ID. Nodes use them before they share a cluster, or across
/// groups, so their handlers check the caller themselves.
pub(crate) const ANY_CLUSTER_METHODS: &[&str] = &[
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

/// The methods that accept any target node ID, but only from this cluster. Their callers may know only this node's
/// address.
pub(crate) const ANY_TARGET_METHODS: &[&str] =
    &["/trellis.v1.Peer/Join", "/trellis.v1.Peer/Change"];

/// Implements the `Peer` service for both halves of the node.
pub(crate) struct PeerService {
    context: Arc<ClusterContext>,
}

impl PeerService {
    pub(crate) fn new(context: Arc<ClusterContext>) -> Self {
        Self { context }
    }

    fn data_plane(&self) -> Result<&dyn DataPlaneControl, Status> {
        let data_plane = self
            .context
            .data_plane
            .get()
            .map(|data_plane| &**data_plane);
        data_plane.ok_or_else(|| Status::unavailable("this node is still starting"))
    }

    /// Returns the highest epoch, term and synced index that `caller` is known to have reached. A caller whose disk has
    /// less was started from a stale data directory (design 12.5).
    fn durable_progress(&self, caller: NodeId) -> DurableProgress {
        let mut progress = self.context.member_table.durable_progress(caller);
        if let Some(consensus) = self.context.consensus.get() {
            let incarnation = consensus.with_machine(|machine| machine.incarnation(caller));
            let epoch = incarnation.map_or(Epoch(0), |incarnation| incarnation.highest_epoch);
            progress.epoch = Epoch(progress.epoch.0.max(epoch.0));
        }
        progress
    }

    /// Whether the caller's ID has been removed from the cluster for good. `caller_membership_index` is the log index
    /// of the latest membership that the caller knows.
    fn is_removed(&self, caller: NodeId, caller_membership_index: Option<u64>) -> bool {
        let Some(consensus) = self.context.consensus.get() else {
            return false;
        };
        if self.context.applied_info.is_retired(caller) {
            return true;
        }
        // The caller was also removed if a committed membership is newer than its own and does not include it.
        let membership = consensus.membership();
        let is_committed = membership
            .position
            .as_ref()
            .is_some_and(|position| position.index <= consensus.committed());
        let is_older = |index: u64| {
            membership
                .position
                .as_ref()
                .is_some_and(|current| index < current.index)
        };
        is_committed
            && caller_membership_index.is_some_and(is_older)
            && !membership.members.contains_key(&caller)
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn hello(
        &self,
        request: Request<pb::HelloRequest>,
    ) -> Result<Response<pb::HelloReply>, Status> {
        let context = &self.context;
        let request = request.into_inner();
        let caller = NodeId(request.from);
        let ours = context.cluster();
        let theirs = request
            .cluster
            .as_deref()
            .and_then(convert::decode_cluster_id);
        let is_same_cluster = theirs.is_none() || theirs == ours;
        if is_same_cluster && caller == context.id() {
            duplicate::on_hello_from_duplicate(context, &request).await;
        }
        let replaced_cluster = context.identity.replaced_cluster();
        if theirs.is_some() && theirs == replaced_cluster {
            replacement::on_hello_from_old_cluster(context, &request);
        } else if let (false, Some(theirs), Some(member)) =
            (is_same_cluster, theirs, request.expected_member.clone())
        {
            missing::on_hello_for_member(context, theirs, &member.into(), &request.address);
        }
        if !is_same_cluster && ours.is_some() {
            let (ours, theirs) = (format_cluster_id(ours), format_cluster_id(theirs));
            warn!(ours, theirs, node = %caller, name = request.name, "handshake from a node of another cluster");
        }
        let mut progress = if is_same_cluster {
            self.durable_progress(caller)
        } else {
            DurableProgress::default()
        };
        let mut duplicate = None;
        if theirs.is_some() && theirs == ours && caller != context.id() {
            let boot_id = BootId(request.boot_id);
            duplicate = duplicate::find_duplicate(context, caller, boot_id, &request.address).await;
            if duplicate.is_some() && boot_id == BootId::UNKNOWN {
                // An older version sends no boot ID and does not understand reports of duplicates. A higher epoch makes
                // it stop too, because it then considers its data directory stale.
                progress.epoch.0 += 1;
            }
            if duplicate.is_none()
                && let Some(consensus) = context.consensus.get()
                && consensus.on_address_announced(caller, &request.address)
            {
                let (name, address) = (request.name, request.address);
                info!(node = %caller, name, address, "a member reported a new address");
            }
        }
        let last_log = context.consensus.get().and_then(Consensus::last_log);
        Ok(Response::new(pb::HelloReply {
            from: context.id().0,
            name: context.name().to_owned(),
            cluster: ours.map(convert::encode_cluster_id),
            has_log: context.has_log(),
            is_leader: context.leader_term().is_some(),
            leader: context.active_leader().map(|leader| leader.0),
            membership: Some((&context.membership()).into()),
            caller_epoch: progress.epoch.0,
            caller_term: progress.term,
            caller_flushed: progress.flushed,
            caller_removed: is_same_cluster && self.is_removed(caller, request.membership_index),
            clock: context
                .data_plane
                .get()
                .map(|data_plane| data_plane.clock_report()),
            version: context.version.clone(),
            boot_id: context.peer_identity().boot_ids().own().0,
            serving_ms: u64::try_from(context.serving_time().as_millis()).unwrap_or(u64::MAX),
            duplicate,
            awaited_members: replacement::awaited_members(context),
            replaced_cluster: replaced_cluster.map(convert::encode_cluster_id),
            last_log: last_log.map(Into::into),
            draining: *context.draining.borrow(),
        }))
    }

    async fn bind(
        &self,
        request: Request<pb::BindRequest>,
    ) -> Result<Response<pb::BindReply>, Status> {
        let context = &self.context;
        let request = convert::decode_bind_request(request.into_inner())
            .ok_or_else(|| Status::invalid_argument("a cluster ID must have 16 bytes"))?;
        let _guard = context.bind_lock.lock().await;
        let allowed = context
            .bootstrap
            .check_bind(context.has_log(), context.cluster(), &request);
        let refused = match allowed {
            Ok(()) => context
                .bind(request.cluster)
                .await
                .err()
                .map(|error| error.to_string()),
            Err(cause) => Some(cause.to_string()),
        };
        if let Some(refused) = &refused {
            warn!(from = request.from, cluster = %request.cluster, refused, "refused to bind to a cluster");
        }
        let (node, name) = (context.id().0, context.name().to_owned());
        Ok(Response::new(pb::BindReply {
            node,
            name,
            error: refused,
            level: FEATURE_LEVEL,
        }))
    }

    async fn invite(
        &self,
        request: Request<pb::InviteRequest>,
    ) -> Result<Response<pb::InviteReply>, Status> {
        let context = &self.context;
        let request = request.into_inner();
        let invited_to = convert::decode_cluster_id(&request.cluster)
            .ok_or_else(|| Status::invalid_argument("a cluster ID must have 16 bytes"))?;
        let name = context.name().to_owned();
        let error = match context.cluster() {
            Some(current) if context.has_log() && current == invited_to => {
                Some(format!("{name} is already a member of this cluster"))
            }
            Some(current) if context.has_log() => Some(format!(
                "{name} is a member of cluster {current}; to move it, start it with an empty data directory and `join`"
            )),
            Some(current) if current != invited_to => Some(format!(
                "{name} is bound to cluster {current}; if that cluster was never formed, run `trellis member unbind` on \
                 {name}"
            )),
            _ => {
                // Only the latest invitation is kept, so the size of one message bounds this list.
                *context.invited_via.lock() = request.via;
                context.bound_or_invited.notify_one();
                None
            }
        };
        Ok(Response::new(pb::InviteReply {
            node: context.id().0,
            name,
            error,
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
        let context = &self.context;
        if context.leader_term().is_some() {
            let outcome = admin::add_learner(context, member, request.level).await;
            return Ok(Response::new(admin::change_reply(outcome)));
        }
        let Some((leader, address)) = admin::forward_target(context, request.hops_left) else {
            return Ok(Response::new(admin::no_leader_reply(context)));
        };
        let forwarded = pb::JoinRequest {
            hops_left: request.hops_left - 1,
            ..request
        };
        let mut peer = context
            .peers
            .peer_client(leader, &address, ChannelKind::Control)?;
        match timeout(CHANGE_TIMEOUT, peer.join(forwarded)).await {
            Ok(reply) => reply,
            Err(_) => Err(Status::deadline_exceeded("the leader does not respond")),
        }
    }

    async fn change(
        &self,
        request: Request<pb::ChangeRequest>,
    ) -> Result<Response<pb::ChangeReply>, Status> {
        admin::execute_or_forward(&self.context, request.into_inner())
            .await
            .map(Response::new)
    }

    type LifelineStream = BoxStream<'static, Result<pb::LifelineReply, Status>>;

    async fn lifeline(
        &self,
        _: Request<pb::LifelineRequest>,
    ) -> Result<Response<Self::LifelineStream>, Status> {
        // The stream never yields. Its caller only waits for it to break, which shows that this process has ended
        // (design 14.2).
        Ok(Response::new(Box::pin(futures::stream::pending())))
    }

    async fn gone(
        &self,
        request: Request<pb::GoneRequest>,
    ) -> Result<Response<pb::GoneReply>, Status> {
        let pb::GoneRequest { leader, term } = request.into_inner();
        let reply = fast_election::answer_poll(&self.context, NodeId(leader), term).await;
        Ok(Response::new(reply))
    }

    type ForwardStream = BoxStream<'static, Result<pb::ForwardDownstream, Status>>;

    async fn forward(
        &self,
        request: Request<Streaming<pb::ForwardUpstream>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        // A node may send only the batches of its own incarnations, so the sender must be known.
        let from = sender_node(request.metadata()).ok_or_else(|| {
            Status::unauthenticated("the batch stream does not identify its sender")
        })?;
        self.data_plane()?
            .forward(from, request.into_inner())
            .map(Response::new)
    }

    async fn read_index(
        &self,
        _: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexReply>, Status> {
        self.data_plane()?.read_index().await.map(Response::new)
    }

    async fn census(
        &self,
        request: Request<pb::CensusRequest>,
    ) -> Result<Response<pb::CensusReply>, Status> {
        self.data_plane()?
            .local_counters(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn has_session(
        &self,
        request: Request<pb::SessionId>,
    ) -> Result<Response<pb::HasSessionReply>, Status> {
        Ok(Response::new(
            self.data_plane()?.has_session(request.into_inner()),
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
        reports::on_report(&self.context, report).map(Response::new)
    }
}
