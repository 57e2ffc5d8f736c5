//! Serves the SQS requests that other groups forward.

use futures::{future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use trellis_api::Problem;
use trellis_node::{
    ForwardedCaller, ForwardedChunk, ForwardedRequest, PeerApi, WorkerDownstream, WorkerUpstream,
};
use trellis_service::{QueueService, serve_forwarded};

use crate::{
    context::{Context, FORWARDED_PREFIX, forwarded_json},
    dispatch::execute,
};

/// Adds SQS to the requests that a service accepts from other groups.
pub struct PeerService {
    /// Serves all other requests.
    pub service: QueueService,
    /// See [`SqsSettings::encrypted_volumes`](crate::SqsSettings::encrypted_volumes).
    pub encrypted_volumes: bool,
}

impl PeerApi for PeerService {
    fn serve_request(&self, request: ForwardedRequest) -> BoxFuture<'static, ForwardedChunk> {
        if !request.target.starts_with(FORWARDED_PREFIX) {
            return self.service.serve_request(request);
        }
        let (local, encrypted_volumes) = (self.service.local().clone(), self.encrypted_volumes);
        Box::pin(serve_forwarded(request, move |caller, raw| async move {
            let local = local.for_client(&caller);
            match Context::from_forwarded(&local, &caller, &raw, encrypted_volumes) {
                Some(cx) => execute(&cx, &forwarded_json(&raw)).await,
                None => Problem::no_route(raw.path()).into(),
            }
        }))
    }

    fn serve_forwarded_worker(
        &self,
        caller: ForwardedCaller,
        incoming: BoxStream<'static, WorkerUpstream>,
        outgoing: mpsc::Sender<WorkerDownstream>,
    ) -> BoxFuture<'static, ()> {
        self.service
            .serve_forwarded_worker(caller, incoming, outgoing)
    }
}
