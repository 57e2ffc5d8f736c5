//! Connects the nodes' webhook senders to the workload's receivers, without sockets.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use trellis_push::Transport;
use trellis_testkit::recording::managed::{Endpoint, Responder, Webhook};

const LATENCY: Duration = Duration::from_millis(2);

/// All receivers, by the number in their URL. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Receivers(Arc<Mutex<Vec<Option<Responder>>>>);

impl Receivers {
    pub(super) fn endpoint(&self, handler: Responder) -> Endpoint {
        let number = self.0.lock().len();
        self.0.lock().push(None);
        let receivers = self.clone();
        Endpoint {
            url: format!("http://127.0.0.1/{number}"),
            serve: Box::pin(async move { receivers.0.lock()[number] = Some(handler) }),
        }
    }

    pub(super) fn transport(&self) -> Transport {
        let receivers = self.clone();
        Arc::new(move |request| Box::pin(receivers.clone().respond(request)))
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
            custom: header("x-queue").to_owned(),
            body: request.body().to_vec(),
        };
        let number = request.uri().path()[1..].parse::<usize>().ok();
        let handler = number.and_then(|number| self.0.lock().get(number)?.clone());
        let (status, header) = match handler {
            Some(handler) => handler(webhook).await,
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
