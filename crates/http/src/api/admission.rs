//! Authenticates a request and reads its body, before it is routed.

use std::{sync::Arc, time::Duration};

use axum::{
    body::{Body, to_bytes},
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, header},
    middleware::Next,
    response::Response,
};
use bytes::Bytes;
use tokio::{sync::Semaphore, time::timeout};
use trellis_api::{Code, Problem, RawResponse};
use trellis_service::Authenticator;
use trellis_types::limits;

use crate::{browser, listener::Connection};

/// The memory budget for request bodies that are being received.
const REQUESTS_KIB_MAX: usize = 64 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of [`admit`] for one port.
#[derive(Clone)]
pub(crate) struct Admission(Arc<Inner>);

struct Inner {
    authenticator: Authenticator,
    hosts: Vec<String>,
    requests: Semaphore,
}

impl Admission {
    /// `hosts` are the names under which clients without a token may reach the port.
    pub(crate) fn new(authenticator: Authenticator, hosts: Vec<String>) -> Self {
        Self(Arc::new(Inner {
            authenticator,
            hosts,
            requests: Semaphore::new(REQUESTS_KIB_MAX),
        }))
    }

    /// Without a token, the network is the only protection. Refuses cross-site requests and DNS rebinding, which would let
    /// a web page use its visitor's network access.
    fn check_browser(&self, headers: &HeaderMap) -> Result<(), Problem> {
        if let Some(page) = browser::foreign(headers) {
            let detail = format!("cross-origin requests ({page}) are not allowed");
            return Err(Problem::new(Code::NotAllowed, detail));
        }
        let host = headers.get(header::HOST);
        let host = host.map_or("localhost".into(), |host| {
            String::from_utf8_lossy(host.as_bytes())
        });
        let name = browser::without_port(&host);
        let is_known = self
            .0
            .hosts
            .iter()
            .any(|known| known.eq_ignore_ascii_case(name));
        if is_known || browser::is_address(&host) {
            return Ok(());
        }
        let detail = format!(
            "the host name {name:?} is not allowed: use the IP address, or add the name to api_hosts"
        );
        Err(Problem::new(Code::NotAllowed, detail))
    }

    async fn read_body(&self, request: Request) -> Result<Request, Problem> {
        let length = request.headers().get(header::CONTENT_LENGTH);
        let length = length.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
        let max = limits::API_REQUEST_BYTES_MAX;
        let length = length.unwrap_or(
            match request.headers().contains_key(header::TRANSFER_ENCODING) {
                true => max,
                false => 0,
            },
        );
        if length > max {
            return Err(Problem::request_too_large());
        }
        let kib = u32::try_from(length / 1024 + 1).unwrap_or(u32::MAX);
        let permit = self.0.requests.acquire_many(kib).await;
        let (parts, body) = request.into_parts();
        let Ok(read) = timeout(BODY_TIMEOUT, to_bytes(body, max)).await else {
            let detail = format!(
                "the request was not received within {} s",
                BODY_TIMEOUT.as_secs()
            );
            return Err(Problem::new(Code::Malformed, detail));
        };
        let body: Bytes = read.map_err(|_| Problem::request_too_large())?;
        drop(permit);
        Ok(Request::from_parts(parts, Body::from(body)))
    }
}

/// Middleware that adds the [`Caller`](trellis_service::Caller) to a request.
pub(crate) async fn admit(
    State(admission): State<Admission>,
    ConnectInfo(client): ConnectInfo<Connection>,
    mut request: Request,
    next: Next,
) -> Response {
    let admitted = async {
        let caller = admission
            .0
            .authenticator
            .authenticate(client.address, request.headers())
            .await?;
        if !caller.has_token() {
            admission.check_browser(request.headers())?;
        }
        request.extensions_mut().insert(caller);
        admission.read_body(request).await
    };
    match admitted.await {
        Ok(request) => next.run(request).await,
        Err(problem) => refuse(problem),
    }
}

pub(super) fn refuse(problem: Problem) -> Response {
    RawResponse::from(problem).map(Body::from)
}

#[cfg(test)]
mod tests {
    use trellis_service::{AccessControl, QueueService};

    use super::*;

    #[test]
    fn the_host_must_be_an_address_or_an_allowed_name() {
        let hosts = vec!["queues.example".to_owned()];
        let service = QueueService::new(Arc::default(), Arc::default(), None);
        let authenticator = Authenticator::new(service.local().clone(), AccessControl::default());
        let admission = Admission::new(authenticator, hosts);
        let asks = |host: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, host.parse().expect("a value"));
            admission.check_browser(&headers).is_ok()
        };
        for own in [
            "127.0.0.1:11303",
            "localhost",
            "[::1]:11303",
            "10.0.0.7",
            "Queues.example:80",
        ] {
            assert!(asks(own), "{own}");
        }
        for other in [
            "evil.example:11303",
            "localhost.evil.example",
            "",
            "127.0.0.1.evil.example",
        ] {
            assert!(!asks(other), "{other}");
        }
    }
}
