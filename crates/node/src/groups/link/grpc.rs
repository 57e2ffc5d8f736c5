//! The gRPC service that nodes of other groups call. It checks the caller and dispatches the
//! request.

use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming, metadata::MetadataMap};
use trellis_cluster::require_admission;
use trellis_rpc::{
    Caller, NOT_SHARDED, check_receiver_group,
    pb::{self, link_server::Link},
    sender_cluster,
};

use super::{backup, forward, server::serve};
use crate::groups::{
    Groups, admin::route_change, adopt::serve_adopt, lineage::Lineage, table::with_machine,
};

pub(crate) struct LinkService(pub(crate) Groups);

impl LinkService {
    /// Accepts callers from this cluster, and from the groups in the routing table unless this
    /// cluster was replaced. The request must not be meant for another group.
    fn check_caller(&self, metadata: &MetadataMap) -> Result<(), Status> {
        self.check(metadata, |lineage, theirs| {
            lineage.trusts(theirs) && !lineage.is_superseded()
        })?;
        let group = with_machine(&self.0.context, |machine| machine.group());
        group.map_or(Ok(()), |group| check_receiver_group(metadata, group))
    }

    /// Accepts callers from this cluster, and those whose cluster ID `accepts` accepts.
    fn check(
        &self,
        metadata: &MetadataMap,
        accepts: impl FnOnce(&Lineage, [u64; 2]) -> bool,
    ) -> Result<(), Status> {
        let context = &self.0.context;
        let clusters = context.cluster().zip(sender_cluster(metadata));
        let is_accepted = clusters.is_some_and(|(ours, theirs)| {
            ours == theirs
                || with_machine(context, |machine| Lineage::local(machine, ours))
                    .is_some_and(|lineage| accepts(&lineage, theirs.halves()))
        });
        if is_accepted {
            Ok(())
        } else {
            Err(Status::failed_precondition(NOT_SHARDED))
        }
    }
}

#[tonic::async_trait]
impl Link for LinkService {
    type SessionsStream = BoxStream<'static, Result<pb::LinkEventBatch, Status>>;
    type PassStream = BoxStream<'static, Result<pb::ForwardedChunk, Status>>;
    type BackupStream = BoxStream<'static, Result<pb::BackupChunk, Status>>;
    type WorkStream = BoxStream<'static, Result<pb::WorkerDownstream, Status>>;

    async fn sessions(
        &self,
        request: Request<Streaming<pb::LinkRequestBatch>>,
    ) -> Result<Response<Self::SessionsStream>, Status> {
        self.check_caller(request.metadata())?;
        serve(&self.0.data_plane, request.into_inner()).map(Response::new)
    }

    async fn probe(
        &self,
        request: Request<pb::ProbeRequest>,
    ) -> Result<Response<pb::ProbeReply>, Status> {
        self.check_caller(request.metadata())?;
        let cluster = self.0.context.cluster();
        let [cluster_high, cluster_low] = cluster.map_or([0, 0], |cluster| cluster.halves());
        Ok(Response::new(pb::ProbeReply {
            cluster_high,
            cluster_low,
            feature_level: with_machine(&self.0.context, |machine| machine.feature_level()),
            ..self.0.data_plane.probe_reply()
        }))
    }

    async fn backup(
        &self,
        request: Request<pb::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        self.check_caller(request.metadata())?;
        backup::serve_backup(&self.0, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn backup_stored(
        &self,
        request: Request<pb::BackupStoredRequest>,
    ) -> Result<Response<pb::BackupStoredReply>, Status> {
        self.check_caller(request.metadata())?;
        backup::source(&self.0)?.record_stored();
        Ok(Response::new(pb::BackupStoredReply {}))
    }

    async fn adopt(
        &self,
        request: Request<pb::AdoptRequest>,
    ) -> Result<Response<pb::AdoptReply>, Status> {
        // Anyone may read the status. A cluster without a routing table accepts one from any node
        // that it admits, so that it can be added.
        let has_table = with_machine(&self.0.context, |machine| machine.routing().is_some());
        if request.get_ref().table.is_some() && has_table != Some(false) {
            self.check(request.metadata(), Lineage::trusts)?;
        }
        if request.get_ref().table.is_some() || request.get_ref().requires_admission {
            let caller = Caller::from_metadata(request.metadata());
            require_admission(&self.0.context, caller).await?;
        }
        serve_adopt(&self.0.context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn order(
        &self,
        request: Request<pb::GroupChangeRequest>,
    ) -> Result<Response<pb::ChangeReply>, Status> {
        self.check_caller(request.metadata())?;
        route_change(&self.0.context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn pass(
        &self,
        request: Request<pb::ForwardedRequest>,
    ) -> Result<Response<Self::PassStream>, Status> {
        self.check_caller(request.metadata())?;
        forward::serve_request(&self.0, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn work(
        &self,
        request: Request<Streaming<pb::WorkerUpstream>>,
    ) -> Result<Response<Self::WorkStream>, Status> {
        self.check_caller(request.metadata())?;
        forward::serve_worker(&self.0, request.into_inner())
            .await
            .map(Response::new)
    }
}
