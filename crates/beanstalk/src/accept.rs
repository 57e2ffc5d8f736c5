//! The accept loop of one listener, and the checks that a connection must pass before it gets a
//! session.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use bytes::BytesMut;
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use trellis_limits::PortKind;
use trellis_service::ClientOrigin;
use trellis_tls::{CertificateHolder, ClientCertificate, ClientStream, HandshakePool};

use crate::{
    connection::{self, Connection},
    context::FrontendContext,
    identity::{Identity, Room},
    listener::Listener,
    node_handle::NodeHandle,
    proxy_header::{self, HeaderError},
    socket::Socket,
};

/// The pause after `accept` fails for lack of a resource such as file descriptors, so that the loop
/// does not spin (edge 143).
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a connection that exceeds its client's connection limit stays open before it is closed.
/// The delay slows down libraries that reconnect at once.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// How long a connection above its client's share may take to show that it resumes a session.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// The party to which a connection's remote address belongs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AddressOf {
    DirectClient,
    /// The client that a PROXY header names.
    BalancedClient,
    /// A load balancer whose PROXY header names no client. The unknown client must not get the
    /// rights that are granted to the load balancer's network.
    Balancer,
}

/// Accepts connections until the future is dropped. Each connection runs in its own task, which
/// ends when `closed` is canceled.
pub(crate) async fn run<B: NodeHandle>(
    listener: Arc<Listener>,
    node: B,
    context: Arc<FrontendContext>,
    closed: CancellationToken,
) {
    let handshakes = context.tls.get().filter(|_| listener.expects_tls());
    if listener.expects_tls() && handshakes.is_none() {
        tracing::error!("no TLS certificate for this listener; refusing all connections");
        return refuse_all(listener).await;
    }
    let admission = Admission {
        node,
        context: Arc::clone(&context),
        handshakes: handshakes.cloned(),
        closed,
    };
    loop {
        if let Some(handshakes) = handshakes {
            handshakes.wait_for_capacity().await;
        }
        let pool = admission.node.body_pool();
        context.throttle_accept(|| pool.is_short()).await;
        match listener.accept().await {
            Ok((Socket::Tcp(stream), _)) if !PortKind::Client.may_keep(stream.tcp()) => {}
            Ok((Socket::Unix(stream), _)) if !PortKind::Client.may_keep(&stream) => {}
            Ok((Socket::Tcp(stream), Some(peer)))
                if !context.settings.proxies.is_empty()
                    && context.settings.proxies.allows(peer) =>
            {
                let permit = Arc::clone(&context.pending_headers).acquire_owned().await;
                let admission = admission.clone();
                tokio::spawn(async move {
                    let admitting = admission.admit_proxied(stream, peer.to_canonical());
                    admission.closed.run_until_cancelled(admitting).await;
                    drop(permit);
                });
            }
            Ok((socket, address)) => admission.admit(socket, address, AddressOf::DirectClient),
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                context.refusal_log.record(&error);
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// The steps between accepting a connection and serving it: PROXY header, allow list, TLS
/// handshake, identity.
#[derive(Clone)]
struct Admission<B> {
    node: B,
    context: Arc<FrontendContext>,
    /// Set on a TLS listener.
    handshakes: Option<HandshakePool>,
    closed: CancellationToken,
}

impl<B: NodeHandle> Admission<B> {
    /// The header is mandatory. If it were optional, a balancer that omits it would let clients
    /// choose their address.
    async fn admit_proxied(&self, mut stream: ClientStream, peer: IpAddr) {
        match proxy_header::read_client_address(&mut stream).await {
            Ok(None) => self.admit(Socket::Tcp(stream), Some(peer), AddressOf::Balancer),
            Ok(client) => self.admit(Socket::Tcp(stream), client, AddressOf::BalancedClient),
            Err(HeaderError::Closed) => {}
            Err(error) => {
                let reason = format_args!("{peer} is in proxy_protocol_from, but {error}");
                self.context.refusal_log.record(&reason);
            }
        }
    }

    fn admit(&self, socket: Socket, address: Option<IpAddr>, address_of: AddressOf) {
        let address = address.map(|address| address.to_canonical());
        if let Some(address) =
            address.filter(|address| !self.context.settings.allow.allows(*address))
        {
            let reason = format_args!("{address} is not in listen_allow");
            return self.context.refusal_log.record(&reason);
        }
        if let Err(error) = socket.configure(&self.context.settings.keep_alive) {
            // The client has probably disconnected already.
            tracing::debug!(%error, "connection failed during setup");
            return;
        }
        match (self.handshakes.clone(), socket) {
            (Some(handshakes), Socket::Tcp(stream)) => {
                let this = self.clone();
                let runtime = self.context.tls_runtime.get().cloned();
                runtime.unwrap_or_else(Handle::current).spawn(async move {
                    let handshake = handshakes.accept(stream.into_tcp());
                    match this.closed.run_until_cancelled(handshake).await {
                        Some(Ok(stream)) => {
                            this.start_session(Socket::Tls(Box::new(stream)), address, address_of)
                        }
                        Some(Err(reason)) => {
                            let prefix =
                                address.map_or_else(String::new, |prefix| format!("{prefix}: "));
                            this.context
                                .refusal_log
                                .record(&format_args!("{prefix}{reason}"));
                        }
                        None => {}
                    }
                });
            }
            (_, socket) => self.start_session(socket, address, address_of),
        }
    }

    fn refuse(&self, socket: Socket, identity: Arc<Identity>) {
        identity.refuse();
        if let Ok(permit) = Arc::clone(&self.context.delayed_closes).try_acquire_owned() {
            tokio::spawn(async move {
                sleep(REFUSAL_DELAY).await;
                drop((socket, permit));
            });
        }
    }

    /// Identifies the client, and serves the connection if the client has room for it.
    fn start_session(&self, socket: Socket, address: Option<IpAddr>, address_of: AddressOf) {
        let certificate = socket.client_certificate();
        let identity = self.context.clients.get().and_then(|clients| {
            clients.identify(ClientOrigin {
                address: address.filter(|_| address_of != AddressOf::Balancer),
                certificate_names: certificate.as_ref().map(|found| found.names().to_vec()),
                is_local: address_of == AddressOf::DirectClient && socket.is_local(),
            })
        });
        if let Some(certificate) = &certificate {
            self.record_certificate(certificate, identity.as_deref());
        }
        let Some(identity) = identity else {
            return self.serve(socket, address, None, BytesMut::new());
        };
        match identity.room {
            Room::Available => self.serve(socket, address, Some(identity), BytesMut::new()),
            Room::OnlyToResume => {
                tokio::spawn(self.clone().serve_if_resuming(socket, address, identity));
            }
            Room::ShareFull | Room::LimitReached => self.refuse(socket, identity),
        }
    }

    fn record_certificate(&self, certificate: &ClientCertificate, identity: Option<&Identity>) {
        let holder = match identity {
            Some(identity) => CertificateHolder {
                name: identity.rights().name.clone(),
                is_listed: true,
            },
            None => CertificateHolder::of(certificate),
        };
        if let Some(handshakes) = &self.handshakes {
            handshakes.client_renewals().record(holder, certificate);
        }
    }

    async fn serve_if_resuming(
        self,
        socket: Socket,
        address: Option<IpAddr>,
        identity: Arc<Identity>,
    ) {
        let reading = connection::read_resuming_hello(&self.node, &socket);
        let hello = timeout(HELLO_TIMEOUT, reading).await;
        match hello {
            Ok(Some(input)) => self.serve(socket, address, Some(identity), input),
            Ok(None) => self.refuse(socket, identity),
            Err(_) => identity.refuse(),
        }
    }

    /// Opens a session and spawns the connection's task. The session comes first, so that a
    /// connection over the limit is closed at once and does not keep its descriptor.
    fn serve(
        &self,
        socket: Socket,
        address: Option<IpAddr>,
        identity: Option<Arc<Identity>>,
        early_input: BytesMut,
    ) {
        if let Some(mut connection) = Connection::open(
            &self.node,
            Arc::new(socket),
            address,
            identity,
            &self.context,
        ) {
            connection.early_input = early_input;
            tracing::debug!(
                client = address.map(tracing::field::display),
                "client connected"
            );
            let (context, closed) = (Arc::clone(&self.context), self.closed.clone());
            tokio::spawn(connection::serve(connection, context, closed));
        }
    }
}

/// Closes every connection as soon as it is accepted, so that clients try another node. Never
/// returns.
pub(crate) async fn refuse_all(listener: Arc<Listener>) {
    loop {
        match listener.accept().await {
            Ok(refused) => drop(refused),
            Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

/// Returns whether an error from `accept` concerns only one connection, so that the loop can
/// continue at once.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    )
}
