//! The listener of all HTTP ports: allow-list, connection limit, TLS, and limits on request
//! headers.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::ConnectInfo,
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use futures::TryFutureExt as _;
use http_body_util::BodyExt as _;
use hyper::{
    Request,
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{Instant, sleep},
};
use trellis_limits::{PortKind, SocketLimits};
use trellis_service::{AccessControl, Endpoints, Overload, SEND_TIMEOUT};
use trellis_tls::{ServerStream, ServerTls};

use crate::{
    connection_table::{Activity, ConnectionTable, Place, sockets_max},
    stream::HttpStream,
};

/// How long a client may take to send the next request line and headers, including the time that
/// the connection is idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(120);
/// The size limit of a request line with its headers, and of a connection's buffer. nginx allows
/// the same by default.
const HEAD_BYTES_MAX: usize = 32 * 1024;
/// Idle time, interval and number of TCP keepalive probes. A dead client is detected only after
/// [`SEND_TIMEOUT`], because Linux lets the TCP user timeout override the number of probes.
const KEEP_ALIVE: (Duration, Duration, u32) = (Duration::from_secs(15), Duration::from_secs(5), 3);
/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The certificates of a port, and whether it refuses plaintext.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    pub(crate) server: ServerTls,
    pub(crate) required: bool,
}

/// The connection on which a request arrived.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) endpoints: Endpoints,
    /// The connection's entry in the port's connection table, or `None` for an in-process
    /// connection.
    pub(crate) place: Option<Arc<Place>>,
    /// Shared with the [`HttpStream`], which corrects a header of the WebSocket handshake while
    /// this is set.
    is_upgrading: Arc<AtomicBool>,
    is_tls: Arc<AtomicBool>,
    pub(crate) opened_at: Instant,
}

impl Connection {
    /// An in-process connection, which appears to come from the loopback address.
    pub(crate) fn local() -> Self {
        Self {
            endpoints: Endpoints::LOOPBACK,
            place: None,
            is_tls: Arc::default(),
            opened_at: Instant::now(),
            is_upgrading: Arc::default(),
        }
    }

    /// Whether the connection was accepted above the port's limit. Only a few such connections are
    /// allowed, so their requests must not hold them open by waiting.
    pub(crate) fn is_overflow(&self) -> bool {
        self.place.as_ref().is_some_and(|place| place.is_overflow())
    }

    pub(crate) fn is_tls(&self) -> bool {
        self.is_tls.load(Ordering::Relaxed)
    }

    /// Marks the next response as a WebSocket handshake.
    pub(crate) fn start_upgrade(&self) {
        self.is_upgrading.store(true, Ordering::Relaxed);
    }
}

/// Binds a nonblocking listener. This needs no Tokio runtime.
pub(crate) fn bind(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    if let Some(limits) = SocketLimits::installed() {
        limits.limit_listener(&listener);
    }
    // The default backlog of 128 resets connections when many clients arrive at once. The kernel
    // caps this value.
    SockRef::from(&listener).listen(i32::MAX)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Serves a port for as long as the process runs.
/// While it is full, new clients wait in the listen backlog.
pub(crate) async fn serve(
    listener: TcpListener,
    kind: PortKind,
    connections_max: usize,
    access: AccessControl,
    tls: Option<Tls>,
    routes: Router,
) -> io::Result<()> {
    let table = ConnectionTable::new(connections_max);
    let descriptors = Arc::new(Semaphore::new(sockets_max(connections_max)));
    loop {
        let descriptor = Arc::clone(&descriptors).acquire_owned().await;
        let descriptor = descriptor.map_err(io::Error::other)?;
        let Ok((socket, address)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        // Configuring fails if the client has already disconnected.
        if !access.admits(address) || configure(&socket).is_err() {
            continue;
        }
        // The listener's own address may be unspecified.
        let Ok(server) = socket.local_addr() else {
            continue;
        };
        let place = Arc::new(table.admit().await);
        // This check follows `admit`, which may evict an idle connection for the client's next try.
        if !kind.may_keep(&socket) {
            continue;
        }
        let socket = match tls.clone() {
            Some(tls) => ServerStream::with_tls(socket, tls.server, tls.required),
            None => ServerStream::plain(socket),
        };
        let connection = Connection {
            endpoints: Endpoints::new(address.ip(), server.ip()),
            place: Some(Arc::clone(&place)),
            is_tls: socket.tls_flag(),
            opened_at: Instant::now(),
            is_upgrading: Arc::default(),
        };
        let evicted = place.evicted();
        let is_upgrading = Arc::clone(&connection.is_upgrading);
        let stream = HttpStream::new(socket, is_upgrading, place, descriptor);
        let routes = routes.clone();
        tokio::spawn(async move {
            // An evicted connection must not linger, because the next one needs its descriptor.
            tokio::select! {
                biased;
                () = serve_connection(stream, connection, routes) => {}
                () = evicted => {}
            }
        });
    }
}

/// Serves the requests of one connection.
pub(crate) async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    connection: Connection,
    routes: Router,
) {
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        // Otherwise hyper copies each response into a buffer that the connection keeps, outside of
        // any budget.
        .writev(true);
    let (routes, address) = (
        TowerToHyperService::new(routes),
        connection.endpoints.client(),
    );
    let service = service_fn(move |mut request: Request<Incoming>| {
        request
            .extensions_mut()
            .insert(ConnectInfo(connection.clone()));
        let active = connection.place.clone().map(ActiveRequest::new);
        routes.call(request).map_ok(|response| match active {
            Some(active) => active.attach_to(response),
            None => response,
        })
    });
    let serving = server.serve_connection(TokioIo::new(stream), service);
    // An error ends only this connection. Oversized headers are counted as an overload. Timeouts
    // are not, because idle connections also end that way.
    if (serving.with_upgrades().await).is_err_and(|error| error.is_parse_too_large()) {
        drop(Overload::Headers.refuse(&address));
    }
}

/// Marks a connection as busy until this is dropped.
struct ActiveRequest {
    place: Arc<Place>,
    afterwards: Activity,
}

impl ActiveRequest {
    fn new(place: Arc<Place>) -> Self {
        place.set_activity(Activity::Request);
        Self {
            place,
            afterwards: Activity::BetweenRequests,
        }
    }

    /// Keeps the connection marked as busy until the whole response body has been produced. For a
    /// backup, that is long after the handler has returned.
    fn attach_to(mut self, mut response: Response) -> Response {
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.afterwards = Activity::WebSocket;
        } else if self.place.is_overflow() {
            response
                .headers_mut()
                .insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let keep_active = move |error| {
            let _active = &self;
            error
        };
        response.map(|body| Body::new(body.map_err(keep_active)))
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.place.set_activity(self.afterwards);
    }
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    let (idle, interval, probes) = KEEP_ALIVE;
    let probes = TcpKeepalive::new()
        .with_time(idle)
        .with_interval(interval)
        .with_retries(probes);
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&probes)?;
    // This also ends the connection of a client that stops reading.
    socket.set_tcp_user_timeout(Some(SEND_TIMEOUT))?;
    // Responses are small, and a client waits for each.
    stream.set_nodelay(true)
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        time::timeout,
    };

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn start_server(connections_max: usize) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let routes = Router::new().route("/", get(|| async { "hello" }));
        tokio::spawn(serve(
            listener,
            PortKind::Client,
            connections_max,
            AccessControl::default(),
            None,
            routes,
        ));
        address
    }

    /// Sends the whole request before it reads, and reads until the server closes.
    async fn exchange(address: SocketAddr, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(address).await.expect("it listens");
        stream.write_all(request).await.expect("no reset");
        let mut text = String::new();
        let read = timeout(TIMEOUT, stream.read_to_string(&mut text)).await;
        read.expect("an end in time").expect("no reset");
        text
    }

    #[tokio::test]
    async fn idle_connections_do_not_lock_out_a_short_request() {
        let address = start_server(2).await;
        let mut idle = Vec::new();
        for _ in 0..20 {
            idle.push(TcpStream::connect(address).await.expect("it listens"));
        }
        let response = exchange(
            address,
            b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
        )
        .await;
        assert!(response.ends_with("hello"), "{response}");
        let read = timeout(TIMEOUT, idle[0].read(&mut [0])).await;
        assert!(matches!(read, Ok(Ok(0))), "the oldest was closed: {read:?}");
    }

    #[tokio::test]
    async fn a_head_beyond_the_limit_is_refused() {
        let head = format!(
            "GET / HTTP/1.1\r\ncookie: {}",
            "x".repeat(2 * HEAD_BYTES_MAX)
        );
        let response = exchange(start_server(2).await, head.as_bytes()).await;
        assert!(response.starts_with("HTTP/1.1 431"), "{response}");
    }

    #[tokio::test]
    async fn a_refusal_reaches_a_client_that_is_still_sending() {
        let mut request = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 8000000\r\n\r\n".to_vec();
        request.resize(request.len() + 8_000_000, b' ');
        let response = exchange(start_server(2).await, &request).await;
        assert!(response.starts_with("HTTP/1.1 405"), "{response}");
    }
}
