//! Serves the SQS requests that other groups forward.

use futures::{future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use trellis_api::Problem;
use trellis_node::{PassedAnswer, PassedCaller, PassedRequest, PeerApi, WorkerHears, WorkerSays};
use trellis_service::{QueueService, serve_forwarded};

use crate::{
    context::{Context, FORWARDED_PREFIX},
    dispatch::execute,
};

/// Adds SQS to the requests that a service accepts from other groups.
pub struct PeerService(pub QueueService);

impl PeerApi for PeerService {
    fn answer(&self, request: PassedRequest) -> BoxFuture<'static, PassedAnswer> {
        if !request.address.starts_with(FORWARDED_PREFIX) {
            return self.0.answer(request);
        }
        let local = self.0.local().clone();
        Box::pin(serve_forwarded(request, |caller, raw| async move {
            match Context::from_forwarded(&local, &caller, &raw) {
                Some(cx) => execute(&cx, &raw.body).await,
                None => Problem::no_route(raw.path()).into(),
            }
        }))
    }

    fn work(
        &self,
        caller: PassedCaller,
        incoming: BoxStream<'static, WorkerSays>,
        outgoing: mpsc::Sender<WorkerHears>,
    ) -> BoxFuture<'static, ()> {
        self.0.work(caller, incoming, outgoing)
    }
}
