//! Authenticates a request before its body is read, and reads the body within a budget.

use std::{sync::Arc, time::Duration};

use axum::{
    body::{Body, BodyDataStream},
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, HeaderValue, header},
    middleware::Next,
    response::Response,
};
use bytes::Bytes;
use futures::StreamExt as _;
use tokio::time::{Instant, timeout_at};
use trellis_api::{Code, Problem, RawResponse};
use trellis_limits::Pace;
use trellis_service::{Authenticator, Caller, LocalQueues, Overload, Permit, UNBUDGETED_BYTES};

use super::{read_budget::ReadBudget, settings::ApiSettings};
use crate::{browser, listener::Connection, websocket::BudgetAccount};

const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a large request waits for memory before it is refused.
const MEMORY_WAIT: Duration = Duration::from_secs(10);
/// The values of `Content-Encoding` that are refused. Others are ignored, because a value such as a
/// character set sent by mistake leaves the body readable.
const COMPRESSIONS: [&str; 6] = ["gzip", "x-gzip", "deflate", "br", "zstd", "compress"];

/// The authentication, host name check and memory budgets of one port.
#[derive(Clone)]
pub(crate) struct Admission(Arc<AdmissionState>);

struct AdmissionState {
    authenticator: Authenticator,
    allowed_hosts: Vec<String>,
    local: LocalQueues,
    read_budget: ReadBudget,
    lookup_budget: ReadBudget,
}

impl Admission {
    /// See [`LocalQueues::message_bytes_max`].
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.0.local.message_bytes_max()
    }

    pub(crate) fn new(
        local: LocalQueues,
        authenticator: Authenticator,
        settings: &ApiSettings,
    ) -> Self {
        Self(Arc::new(AdmissionState {
            authenticator,
            allowed_hosts: settings.hosts.clone(),
            local,
            read_budget: ReadBudget::new(settings.capacity),
            lookup_budget: ReadBudget::new(settings.capacity),
        }))
    }

    pub(crate) fn authenticator(&self) -> &Authenticator {
        &self.0.authenticator
    }

    pub(super) fn read_budget(&self) -> &ReadBudget {
        &self.0.read_budget
    }

    pub(super) fn lookup_budget(&self) -> &ReadBudget {
        &self.0.lookup_budget
    }

    /// The account that a caller's WebSocket messages count against. They share the body pool.
    pub(crate) fn account(&self, caller: &Caller) -> BudgetAccount {
        let local = self.0.local.clone();
        BudgetAccount {
            budget: Arc::new(move || {
                let pool = local.node().ok()?.data_plane().body_pool();
                Some(pool.ordinary().clone())
            }),
            owner: caller.budget_owner(),
            address: caller.address(),
        }
    }

    /// Refuses cross-site browser requests and DNS rebinding. If the connection was accepted above
    /// the port's connection limit, the returned caller is not allowed to long-poll.
    pub(super) fn check_caller(
        &self,
        caller: Caller,
        client: &Connection,
        headers: &HeaderMap,
    ) -> Result<Caller, Problem> {
        // A caller that lacks a required token skips these checks. It gets 401 from its route
        // instead, which makes the dashboard prompt for a token.
        if caller.is_identified() {
            self.check_browser(&caller, headers)?;
        }
        if let Some(place) = &client.place {
            place.set_client(caller.budget_owner(), caller.is_identified());
        }
        Ok(if client.is_overflow() {
            caller.without_waiting()
        } else {
            caller
        })
    }

    /// Refuses cross-site requests and DNS rebinding, which would let a web page use its visitor's
    /// access. A request with a token may use any host name. It must still pass the cross-site
    /// check, because a reverse proxy may add the token to every request of a signed-in browser.
    fn check_browser(&self, caller: &Caller, headers: &HeaderMap) -> Result<(), Problem> {
        let (cross_site_header, disallowed_host) = if caller.has_token() {
            (browser::cross_site_header_for_any_host(headers), None)
        } else {
            (
                browser::cross_site_header(headers),
                browser::disallowed_host(headers, &self.0.allowed_hosts),
            )
        };
        let detail = if let Some(header) = cross_site_header {
            format!(
                "cross-origin requests ({header}) are not allowed; a program must omit this header, and a reverse proxy must forward Host with its port"
            )
        } else if let Some(name) = disallowed_host {
            format!(
                "the host name {name:?} is not allowed: use the IP address, or add the name to api_hosts"
            )
        } else {
            return Ok(());
        };
        Err(Problem::new(Code::NotAllowed, detail))
    }

    /// Reads a request body of up to `max` bytes. A large one counts against the caller's share of
    /// the body pool until it is dropped.
    pub(crate) async fn read_body(
        &self,
        max: usize,
        caller: &Caller,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Bytes, Problem> {
        let length = headers.get(header::CONTENT_LENGTH);
        let length = length.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
        if length > Some(max) {
            return Err(Problem::request_exceeds(max));
        }
        let (mut chunks, mut buffer, mut permit) =
            (body.into_data_stream(), Vec::new(), None::<Permit>);
        let mut deadline = Instant::now() + BODY_TIMEOUT;
        let mut pace = Pace::default();
        loop {
            let stalled = async {
                pace.stalled(permit.as_ref()?, buffer.len(), Pace::HTTP_LAG_MAX)
                    .await;
                Some("the client sent the request too slowly while the node needed its memory")
            };
            let chunk = tokio::select! {
                biased;
                chunk = next_chunk(&mut chunks, deadline) => chunk?,
                Some(detail) = stalled => return Err(Problem::new(Code::Malformed, detail)),
            };
            let Some(chunk) = chunk else { break };
            let size = buffer.len() + chunk.len();
            if size > max {
                return Err(Problem::request_exceeds(max));
            }
            // Memory is reserved only once the data arrives, so that a client cannot hold it by
            // announcing a body and sending nothing.
            if size > UNBUDGETED_BYTES && permit.is_none() {
                let pool = self.0.local.node()?.data_plane().body_pool();
                let owner = caller.budget_owner();
                // Boxing keeps the future of a small request small.
                let reserving = Box::pin(pool.reserve(&owner, length.unwrap_or(max), MEMORY_WAIT));
                permit = reserving.await.ok();
                deadline = Instant::now() + BODY_TIMEOUT;
                if permit.is_none() {
                    // Discarding the body empties the socket, and keeps the connection usable.
                    while next_chunk(&mut chunks, deadline).await?.is_some() {}
                    return Err(Overload::Requests.refuse(&caller.address()));
                }
                buffer.reserve_exact(length.unwrap_or(0).saturating_sub(buffer.len()));
            }
            buffer.extend_from_slice(&chunk);
        }
        if !buffer.is_empty() {
            check_encoding(headers)?;
        }
        Ok(match permit {
            Some(permit) => permit.attach(buffer.into()),
            None => buffer.into(),
        })
    }
}

async fn next_chunk(
    chunks: &mut BodyDataStream,
    deadline: Instant,
) -> Result<Option<Bytes>, Problem> {
    let chunk = timeout_at(deadline, chunks.next())
        .await
        .map_err(|_| body_timeout_problem())?;
    chunk.transpose().map_err(|error| {
        let detail = format!("the request body is incomplete or invalid: {error}");
        Problem::new(Code::Malformed, detail)
    })
}

fn body_timeout_problem() -> Problem {
    let detail = format!(
        "the request was not received within {} s",
        BODY_TIMEOUT.as_secs()
    );
    Problem::new(Code::Malformed, detail)
}

fn check_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    let values = headers.get_all(header::CONTENT_ENCODING).iter();
    let mut codings = values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    let compression = codings.find_map(|coding| {
        COMPRESSIONS
            .iter()
            .find(|known| known.eq_ignore_ascii_case(coding.trim()))
    });
    match compression {
        Some(coding) => {
            let detail = format!(
                "Content-Encoding {coding} is not supported: send the request uncompressed"
            );
            Err(Problem::new(Code::UnsupportedEncoding, detail).with_field("Content-Encoding"))
        }
        None => Ok(()),
    }
}

/// Middleware that adds the [`Caller`] to a request.
pub(crate) async fn admit(
    State(admission): State<Admission>,
    ConnectInfo(client): ConnectInfo<Connection>,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let authenticator = &admission.0.authenticator;
    let caller = authenticator.authenticate(client.endpoints, headers).await;
    if caller.is_err() {
        authenticator.report_unverified(request.method(), request.uri().path());
    }
    let caller = match caller.and_then(|caller| admission.check_caller(caller, &client, headers)) {
        Ok(caller) => caller,
        Err(problem) => return refuse_unread(problem, headers),
    };
    request.extensions_mut().insert(caller);
    next.run(request).await
}

pub(crate) fn refuse(problem: Problem) -> Response {
    RawResponse::from(problem).map(Body::from)
}

/// Refuses a request whose body has not been read. If it has one, the connection cannot be reused,
/// and the response says so.
pub(crate) fn refuse_unread(problem: Problem, request: &HeaderMap) -> Response {
    // The body of a request that got no memory has been discarded.
    if Overload::is_overload(&problem) {
        return refuse(problem);
    }
    close_if_unread(refuse(problem), request)
}

/// Adds `Connection: close` to the response if the request has a body, which the caller has not
/// read.
pub(super) fn close_if_unread(mut response: Response, request: &HeaderMap) -> Response {
    let has_length = request
        .get(header::CONTENT_LENGTH)
        .is_some_and(|length| length != "0");
    if has_length || request.contains_key(header::TRANSFER_ENCODING) {
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
