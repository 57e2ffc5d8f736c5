//! The gRPC service `Peer`. It passes membership calls to the cluster layer, and forward streams,
//! read index requests and statistics to the data plane.

use futures::{StreamExt, stream::BoxStream};
use tonic::{Request, Response, Status, Streaming};
use trellis_cluster::MembershipService;
use trellis_rpc::{
    pb::{self, peer_server::Peer},
    sender_node,
};

use crate::DataPlane;

/// The methods that a caller reaches without being admitted. Their handlers decide what it may do:
/// read a node's status, and learn why the node cannot be invited.
pub(crate) const OPEN_METHODS: &[&str] = &[
    "/trellis.v1.Peer/Hello",
    "/trellis.v1.Peer/Invite",
    "/trellis.v1.Link/Adopt",
];

/// The methods that accept any cluster ID and any target node ID. Nodes use them before they share
/// a cluster, or across groups, so their handlers check the caller themselves.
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
    "/trellis.v1.Link/Backup",
    "/trellis.v1.Link/BackupStored",
];

/// The methods that accept any target node ID, but only from this cluster. Their callers may know
/// only this node's address.
pub(crate) const ANY_TARGET_METHODS: &[&str] =
    &["/trellis.v1.Peer/Join", "/trellis.v1.Peer/Change"];

/// Implements the `Peer` service for both halves of the node.
pub(crate) struct PeerService {
    pub(crate) cluster: MembershipService,
    pub(crate) data_plane: DataPlane,
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn hello(
        &self,
        request: Request<pb::HelloRequest>,
    ) -> Result<Response<pb::HelloReply>, Status> {
        self.cluster.hello(request).await
    }

    async fn bind(
        &self,
        request: Request<pb::BindRequest>,
    ) -> Result<Response<pb::BindReply>, Status> {
        self.cluster.bind(request).await
    }

    async fn invite(
        &self,
        request: Request<pb::InviteRequest>,
    ) -> Result<Response<pb::InviteReply>, Status> {
        self.cluster.invite(request).await
    }

    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::ChangeReply>, Status> {
        self.cluster.join(request).await
    }

    async fn change(
        &self,
        request: Request<pb::ChangeRequest>,
    ) -> Result<Response<pb::ChangeReply>, Status> {
        self.cluster.change(request).await
    }

    async fn drain(
        &self,
        _: Request<pb::DrainRequest>,
    ) -> Result<Response<pb::DrainReply>, Status> {
        Ok(Response::new(self.cluster.drain().await))
    }

    async fn assess(
        &self,
        _: Request<pb::AssessRequest>,
    ) -> Result<Response<pb::AssessReply>, Status> {
        Ok(Response::new(self.cluster.assess().await))
    }

    async fn inspect(
        &self,
        request: Request<pb::InspectRequest>,
    ) -> Result<Response<pb::SelfCheck>, Status> {
        Ok(Response::new(
            self.cluster.inspect(request.into_inner()).await,
        ))
    }

    async fn gone(
        &self,
        request: Request<pb::GoneRequest>,
    ) -> Result<Response<pb::GoneReply>, Status> {
        self.cluster.gone(request).await
    }

    async fn report(
        &self,
        request: Request<pb::ReportRequest>,
    ) -> Result<Response<pb::ReportReply>, Status> {
        self.cluster.report(request)
    }

    type LifelineStream = BoxStream<'static, Result<pb::LifelineReply, Status>>;

    async fn lifeline(
        &self,
        _: Request<pb::LifelineRequest>,
    ) -> Result<Response<Self::LifelineStream>, Status> {
        Ok(Response::new(self.cluster.lifeline()))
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
        Ok(Response::new(
            self.data_plane.forward(Some(from), request.into_inner()),
        ))
    }

    type ReadIndexesStream = BoxStream<'static, Result<pb::ReadIndexReply, Status>>;

    async fn read_indexes(
        &self,
        request: Request<Streaming<pb::ReadIndexRequest>>,
    ) -> Result<Response<Self::ReadIndexesStream>, Status> {
        let (data_plane, from) = (self.data_plane.clone(), sender_node(request.metadata()));
        let replies = request.into_inner().then(move |request| {
            let data_plane = data_plane.clone();
            async move { data_plane.read_index(from, request?).await }
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn idle_references(
        &self,
        request: Request<pb::IdleReferencesRequest>,
    ) -> Result<Response<pb::IdleReferencesReply>, Status> {
        let reply = self.data_plane.idle_references(request.get_ref());
        Ok(Response::new(reply))
    }

    async fn census(
        &self,
        request: Request<pb::CensusRequest>,
    ) -> Result<Response<pb::CensusReply>, Status> {
        self.data_plane.census(request.get_ref()).map(Response::new)
    }

    async fn has_session(
        &self,
        request: Request<pb::SessionId>,
    ) -> Result<Response<pb::HasSessionReply>, Status> {
        Ok(Response::new(
            self.data_plane.has_session(request.into_inner()),
        ))
    }
}
