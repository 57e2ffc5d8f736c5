//! Serves the SQS requests that other groups forward.

use futures::{future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use trellis_api::Problem;
use trellis_node::{
    ForwardedCaller, ForwardedChunk, ForwardedRequest, PeerApi, WorkerDownstream, WorkerUpstream,
};
use trellis_service::{QueueService, serve_forwarded};

use crate::{
    context::{Context, FORWARDED_PREFIX},
    dispatch::execute,
};

/// Adds SQS to the requests that a service accepts from other groups.
pub struct PeerService(pub QueueService);

impl PeerApi for PeerService {
    fn serve_request(&self, request: ForwardedRequest) -> BoxFuture<'static, ForwardedChunk> {
        if !request.target.starts_with(FORWARDED_PREFIX) {
            return self.0.serve_request(request);
        }
        let local = self.0.local().clone();
        Box::pin(serve_forwarded(request, |caller, raw| async move {
            match Context::from_forwarded(&local, &caller, &raw) {
                Some(cx) => execute(&cx, &raw.body).await,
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
        self.0.serve_forwarded_worker(caller, incoming, outgoing)
    }
}
