//! The gRPC service that nodes of other groups call. It checks the caller and dispatches the request.

use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming, metadata::MetadataMap};
use trellis_rpc::{
    pb::{self, link_server::Link},
    sender_cluster,
};

use super::{forward, server::serve};
use crate::groups::{
    Groups,
    admin::route_change,
    rollout,
    table::{split_cluster_id, with_machine},
};

pub(crate) struct LinkService(pub(crate) Groups);

impl LinkService {
    /// Accepts callers from this cluster and from the groups in the routing table. With `may_be_new`, a cluster without
    /// a routing table accepts any caller, so that it can be added as a group.
    fn check_caller(&self, metadata: &MetadataMap, may_be_new: bool) -> Result<(), Status> {
        let theirs = sender_cluster(metadata);
        let is_known = theirs.is_some_and(|theirs| {
            self.0.context.cluster() == Some(theirs)
                || with_machine(&self.0.context, |machine| {
                    machine.routing().is_some_and(|table| {
                        let mut groups = table.groups.iter();
                        groups.any(|group| group.cluster_id == split_cluster_id(theirs))
                    })
                })
                .unwrap_or(false)
        });
        let is_new = || {
            may_be_new
                && with_machine(&self.0.context, |machine| machine.routing().is_none())
                    .unwrap_or(false)
        };
        match is_known || is_new() {
            true => Ok(()),
            false => Err(Status::failed_precondition(
                "this node is not sharded with the calling cluster",
            )),
        }
    }
}

#[tonic::async_trait]
impl Link for LinkService {
    type SessionsStream = BoxStream<'static, Result<pb::LinkEventBatch, Status>>;
    type PassStream = BoxStream<'static, Result<pb::ForwardedChunk, Status>>;
    type WorkStream = BoxStream<'static, Result<pb::WorkerDownstream, Status>>;

    async fn sessions(
        &self,
        request: Request<Streaming<pb::LinkRequestBatch>>,
    ) -> Result<Response<Self::SessionsStream>, Status> {
        self.check_caller(request.metadata(), false)?;
        serve(&self.0.data_plane, request.into_inner()).map(Response::new)
    }

    async fn probe(
        &self,
        request: Request<pb::ProbeRequest>,
    ) -> Result<Response<pb::ProbeReply>, Status> {
        self.check_caller(request.metadata(), false)?;
        Ok(Response::new(self.0.data_plane.probe_reply()))
    }

    async fn adopt(
        &self,
        request: Request<pb::AdoptRequest>,
    ) -> Result<Response<pb::AdoptReply>, Status> {
        self.check_caller(request.metadata(), true)?;
        rollout::serve_adopt(&self.0.context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn order(
        &self,
        request: Request<pb::GroupChangeRequest>,
    ) -> Result<Response<pb::ChangeReply>, Status> {
        self.check_caller(request.metadata(), false)?;
        route_change(&self.0.context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn pass(
        &self,
        request: Request<pb::ForwardedRequest>,
    ) -> Result<Response<Self::PassStream>, Status> {
        self.check_caller(request.metadata(), false)?;
        forward::serve_request(&self.0, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn work(
        &self,
        request: Request<Streaming<pb::WorkerUpstream>>,
    ) -> Result<Response<Self::WorkStream>, Status> {
        self.check_caller(request.metadata(), false)?;
        forward::serve_worker(&self.0, request.into_inner())
            .await
            .map(Response::new)
    }
}
