//! Handles the calls of the `Peer` service that concern membership and health.

use std::sync::Arc;

use futures::{StreamExt, stream::BoxStream};
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};
use tracing::warn;
use trellis_consensus::{Consensus, Member, time};
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::{BootId, Caller, pb};
use trellis_types::{Epoch, NodeId};

use crate::{
    ClusterContext, ClusterHandle,
    admission::guard::require_admission,
    assessment::{current, guard, self_check},
    bootstrap::{alone, replacement, siblings},
    context::format_cluster_id,
    convert,
    election::poll::answer_poll,
    health::reports,
    maintenance::rebuild_source,
    membership::{addresses, admin},
    peer_client::{ForwardError, forward_to_leader},
    startup::{duplicate, hello::DurableProgress, missing},
};

/// The membership and health calls of the `Peer` service. The `node` crate implements that service,
/// and delegates these calls here.
pub struct MembershipService {
    context: Arc<ClusterContext>,
}

impl MembershipService {
    pub fn new(context: Arc<ClusterContext>) -> Self {
        Self { context }
    }

    /// Serves a lifeline: the current verdicts and every later version. The stream never ends, so
    /// its caller can tell from a break that this process has (design 14.2).
    pub fn lifeline(&self) -> BoxStream<'static, Result<pb::LifelineReply, Status>> {
        let verdicts = WatchStream::new(self.context.verdicts.subscribe());
        verdicts.map(|verdicts| Ok(verdicts.into())).boxed()
    }

    /// Identifies this node, and tells the caller whether it may participate. See design 12.5.
    ///
    /// Anyone gets the full reply, so that a stale copy stops even if it is not admitted. But only
    /// an admitted caller can announce an address or a boot ID, or count as this node's duplicate.
    pub async fn hello(
        &self,
        request: Request<pb::HelloRequest>,
    ) -> Result<Response<pb::HelloReply>, Status> {
        let context = &self.context;
        let sender = Caller::from_metadata(request.metadata());
        let is_admitted = context.admission.admits(&sender);
        let mut request = request.into_inner();
        missing::on_hello(context, &request);
        if request.is_sibling_probe {
            siblings::on_hello(context, &request);
            // The caller does not ask to participate, so it gets the reply to an anonymous hello.
            request = pb::HelloRequest::default();
        }
        let caller = NodeId(request.from);
        let ours = context.cluster();
        let theirs = request
            .cluster
            .as_deref()
            .and_then(convert::decode_cluster_id);
        let is_same_cluster = theirs.is_none() || theirs == ours;
        if !is_admitted && theirs.is_some() && theirs == ours {
            // The caller may be a member with a new secret, whose next hello must count.
            context.admission.request_search(ours);
        }
        if is_admitted && is_same_cluster && caller == context.id() {
            duplicate::on_hello_from_duplicate(context, &request).await;
        }
        let ancestors = context.ancestors();
        if let Some(old) = theirs.filter(|theirs| ancestors.contains(theirs)) {
            replacement::on_hello_from_old_cluster(context, old, &request);
        }
        if is_same_cluster && request.membership_index.is_none() {
            replacement::note_waiting_node(context, &request.name, &request.address);
        }
        if !is_same_cluster && ours.is_some() {
            let (ours, theirs) = (format_cluster_id(ours), format_cluster_id(theirs));
            warn!(ours, theirs, node = %caller, name = request.name, "handshake from a node of another cluster");
        }
        let progress = if is_same_cluster {
            self.durable_progress(caller)
        } else {
            DurableProgress::default()
        };
        let mut duplicate = None;
        if is_admitted && theirs.is_some() && theirs == ours && caller != context.id() {
            let boot_id = BootId(request.boot_id);
            duplicate = duplicate::find_duplicate(context, caller, boot_id, &request.address).await;
            if duplicate.is_none() {
                addresses::on_announced(context, caller, &request.address);
            }
        }
        let last_log = context.consensus.get().and_then(Consensus::last_log);
        // Members that have all moved find each other through one that they both reach.
        let mut membership = context.membership();
        membership.members = addresses::current_members(context);
        Ok(Response::new(pb::HelloReply {
            from: context.id().0,
            name: context.name().to_owned(),
            cluster: ours.map(convert::encode_cluster_id),
            has_log: context.has_log(),
            is_leader: context.leader_term().is_some(),
            leader: context.active_leader().map(|leader| leader.0),
            membership: Some((&membership).into()),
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
            serving_ms: time::millis(context.serving_time()),
            duplicate,
            awaited_members: (replacement::awaited_members(context).into_iter())
                .map(|seed| seed.name.clone())
                .collect(),
            ancestors: ancestors
                .into_iter()
                .map(convert::encode_cluster_id)
                .collect(),
            unstarted_data_ms: context.unstarted_data_ms(),
            last_log: last_log.map(Into::into),
            draining: context.is_draining(),
            scrub: rebuild_source::answer(context, request.scrub_age_max_ms),
            founding_obstacle: missing::founding_obstacle(context),
            total_jobs: alone::total_jobs(context),
            fingerprint: context.admission.fingerprint.to_bytes(),
            known_peers: context.admission.peers_to_share(&membership),
            address: context.address.clone(),
            caller_refused: !is_admitted,
        }))
    }

    /// Binds this node to the initializer's cluster, unless that is not allowed.
    pub async fn bind(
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
            Ok(()) => match missing::survivor_obstacle(context) {
                Some(obstacle) => Some(obstacle),
                None => {
                    let bound = context.bind(request.cluster).await;
                    bound.err().map(|error| error.to_string())
                }
            },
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

    /// Accepts an invitation to join a cluster, unless this node belongs to one.
    ///
    /// The caller must be admitted, because this node sends its secret to the addresses in the
    /// invitation. A cluster that expects a member at this node's address accepts that secret.
    pub async fn invite(
        &self,
        request: Request<pb::InviteRequest>,
    ) -> Result<Response<pb::InviteReply>, Status> {
        let context = &self.context;
        let caller = Caller::from_metadata(request.metadata());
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
                require_admission(context, caller).await?;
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

    /// Adds the caller as a learner, or forwards its request to the leader.
    pub async fn join(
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
        let forwarded = forward_to_leader(
            context,
            request.hops_left,
            |mut leader, hops_left| async move {
                leader
                    .join(pb::JoinRequest {
                        hops_left,
                        ..request
                    })
                    .await
            },
        );
        match forwarded.await {
            Ok(reply) => Ok(Response::new(reply)),
            Err(ForwardError::NoLeader) => Ok(Response::new(admin::no_leader_reply(context))),
            Err(ForwardError::Failed(status)) => Err(status),
            Err(ForwardError::TimedOut(_)) => {
                Err(Status::deadline_exceeded("the leader does not respond"))
            }
        }
    }

    /// Executes an operator's change, or forwards it to the leader.
    pub async fn change(
        &self,
        request: Request<pb::ChangeRequest>,
    ) -> Result<Response<pb::ChangeReply>, Status> {
        admin::execute_or_forward(&self.context, request.into_inner())
            .await
            .map(Response::new)
    }

    /// Starts to drain this node because the leader is about to remove it.
    pub async fn drain(&self) -> pb::DrainReply {
        let handle = ClusterHandle(self.context.clone());
        let is_drained = handle.drain_for_removal().await;
        pb::DrainReply { is_drained }
    }

    /// Responds to the poll of a fast election.
    pub async fn gone(
        &self,
        request: Request<pb::GoneRequest>,
    ) -> Result<Response<pb::GoneReply>, Status> {
        let pb::GoneRequest { leader, term } = request.into_inner();
        answer_poll(&self.context, NodeId(leader), term)
            .await
            .map(Response::new)
            .ok_or_else(|| Status::unavailable("this node is not participating in Raft"))
    }

    /// Assesses the cluster from new evidence, for a guard on another node.
    pub async fn assess(&self) -> pb::AssessReply {
        let assessment = current::encode(&guard::assess_here(&self.context).await);
        pb::AssessReply { assessment }
    }

    /// Repeats this node's self-check.
    pub async fn inspect(&self, request: pb::InspectRequest) -> pb::SelfCheck {
        let voters: Vec<NodeId> = request.voters.into_iter().map(NodeId).collect();
        self_check::repeat(&self.context, &voters).await
    }

    /// Handles a member's report. Only the leader accepts one.
    pub fn report(
        &self,
        request: Request<pb::ReportRequest>,
    ) -> Result<Response<pb::ReportReply>, Status> {
        let report = request
            .into_inner()
            .report
            .ok_or_else(|| Status::invalid_argument("the report is empty"))?;
        addresses::on_announced(&self.context, NodeId(report.node), &report.address);
        reports::on_report(&self.context, report).map(Response::new)
    }

    /// Returns the highest epoch, term and synced index that `caller` is known to have reached. A
    /// caller whose disk has less was started from a stale data directory (design 12.5).
    fn durable_progress(&self, caller: NodeId) -> DurableProgress {
        let mut progress = self.context.member_table.durable_progress(caller);
        if let Some(consensus) = self.context.consensus.get() {
            let incarnation = consensus.with_machine(|machine| machine.incarnation(caller));
            let epoch = incarnation.map_or(Epoch(0), |incarnation| incarnation.highest_epoch);
            progress.epoch = Epoch(progress.epoch.0.max(epoch.0));
        }
        progress
    }

    /// Whether the caller's ID has been removed from the cluster for good.
    /// `caller_membership_index` is the log index of the latest membership that the caller knows.
    fn is_removed(&self, caller: NodeId, caller_membership_index: Option<u64>) -> bool {
        let Some(consensus) = self.context.consensus.get() else {
            return false;
        };
        if self.context.is_retired(caller) {
            return true;
        }
        // The caller was also removed if a committed membership is newer than its own and does not
        // include it.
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
