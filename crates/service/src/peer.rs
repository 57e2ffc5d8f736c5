//! Serves the requests and workers that other groups forward, whether or not this node has an API
//! port.

use futures::{future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use trellis_api::{Code, Problem, RawRequest, RawResponse, fields::parse_json, json_response};
use trellis_node::{
    ForwardedCaller, ForwardedChunk, ForwardedRequest, PeerApi, WorkerDownstream, WorkerUpstream,
};

use crate::{
    auth::{
        access::Caller,
        producers::{PRODUCERS_PATH, read_producers},
        token_cache::{TokenEntry, parse_entry_path},
        tokens::find_entry,
    },
    messages::confirm::{CONFIRMATION_PATH, Confirmation},
    pipeline::QueueService,
    routing::link,
    worker::{auth::WorkerAuth, transport::LinkTransport},
};

impl PeerApi for QueueService {
    fn serve_request(&self, request: ForwardedRequest) -> BoxFuture<'static, ForwardedChunk> {
        let service = self.clone();
        Box::pin(serve_forwarded(request, |caller, raw| {
            handle(service, caller, raw)
        }))
    }

    fn serve_forwarded_worker(
        &self,
        caller: ForwardedCaller,
        incoming: BoxStream<'static, WorkerUpstream>,
        outgoing: mpsc::Sender<WorkerDownstream>,
    ) -> BoxFuture<'static, ()> {
        let service = self.clone();
        Box::pin(async move {
            if let Some(caller) = Caller::from_peer(caller) {
                service
                    .serve_worker(
                        WorkerAuth::Forwarded(caller),
                        LinkTransport { incoming, outgoing },
                    )
                    .await;
            }
        })
    }
}

/// Decodes a forwarded request, and encodes the response of `handle`.
pub async fn serve_forwarded<F: Future<Output = RawResponse>>(
    request: ForwardedRequest,
    handle: impl FnOnce(Caller, RawRequest) -> F,
) -> ForwardedChunk {
    link::encode_response(match link::decode_request(request) {
        Some((caller, raw)) => handle(caller, raw).await,
        None => Problem::new(Code::Malformed, "invalid forwarded request").into(),
    })
}

async fn handle(service: QueueService, caller: Caller, raw: RawRequest) -> RawResponse {
    if raw.path() == CONFIRMATION_PATH {
        let confirm = async {
            parse_json::<Confirmation>(&raw.body)?
                .commit(service.local())
                .await
        };
        return match confirm.await {
            Ok(is_confirmed) => json_response(&is_confirmed),
            Err(problem) => problem.into(),
        };
    }
    if raw.path() == PRODUCERS_PATH {
        return match read_producers(service.local()).await {
            Ok(producers) => json_response(&producers),
            Err(problem) => problem.into(),
        };
    }
    let Some(id) = parse_entry_path(raw.path()) else {
        return service.call_raw(&caller, &raw).await;
    };
    match find_entry(service.local(), id).await {
        Ok(entry) => json_response(&TokenEntry::new(entry)),
        Err(problem) => problem.into(),
    }
}
