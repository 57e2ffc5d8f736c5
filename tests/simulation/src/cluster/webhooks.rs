//! Connects the nodes' webhook senders to the workload's receivers, without sockets.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use trellis_push::Transport;
use trellis_testkit::recording::managed::{Endpoint, Responder, Webhook};

const LATENCY: Duration = Duration::from_millis(2);

/// The webhook receivers, indexed by the number in their URL. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Receivers {
    responders: Arc<Mutex<Vec<Option<Responder>>>>,
    batched: Arc<AtomicU64>,
}

impl Receivers {
    pub(super) fn endpoint(&self, responder: Responder) -> Endpoint {
        let number = self.responders.lock().len();
        self.responders.lock().push(None);
        let receivers = self.clone();
        Endpoint {
            // The port gives each receiver an origin of its own.
            url: format!("http://127.0.0.1:{}/{number}", 1_024 + number % 60_000),
            serve: Box::pin(async move { receivers.responders.lock()[number] = Some(responder) }),
        }
    }

    /// Returns the number of requests that a node started at the same instant as its previous
    /// request, and to the same receiver.
    pub(super) fn batched(&self) -> u64 {
        self.batched.load(Ordering::Relaxed)
    }

    /// Creates the webhook transport for one node process.
    pub(super) fn transport(&self) -> Transport {
        let (receivers, previous) = (self.clone(), Mutex::new(None));
        Arc::new(move |request| {
            let start = (request.uri().clone(), Instant::now());
            let is_batched = previous.lock().replace(start.clone()) == Some(start);
            receivers
                .batched
                .fetch_add(is_batched.into(), Ordering::Relaxed);
            Box::pin(receivers.clone().respond(request))
        })
    }

    async fn respond(self, request: http::Request<Bytes>) -> http::Response<Bytes> {
        tokio::time::sleep(LATENCY).await;
        let header = |name| {
            request
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };
        let webhook = Webhook {
            id: header("webhook-id").to_owned(),
            attempt: header("queue-attempt").parse().ok(),
            custom_header: header("x-queue").to_owned(),
            body: request.body().to_vec(),
        };
        let number = request.uri().path()[1..].parse::<usize>().ok();
        let responder = number.and_then(|number| self.responders.lock().get(number)?.clone());
        let (status, header) = match responder {
            Some(responder) => responder(webhook).await,
            // As a proxy reports a receiver that refuses connections.
            None => (502, None),
        };
        let mut response = http::Response::builder().status(status);
        if let Some((name, value)) = header {
            response = response.header(name, value);
        }
        response
            .body(Bytes::new())
            .expect("a valid status and header")
    }
}
