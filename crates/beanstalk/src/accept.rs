use std::{fs, io, net::IpAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{net::TcpStream, time::sleep};
use tokio_util::sync::CancellationToken;
use trellis_tls::Handshakes;

use crate::{
    backing::Backing,
    connection::{self, Connection},
    door::Shared,
    listener::Listener,
    proxy::{self, HeaderError},
    socket::Socket,
};

/// A pause after an accept that failed for want of something: an accept loop that spins helps
/// nobody (edge 143).
const SHORT_OF: Duration = Duration::from_millis(100);

/// Accepts connections for ever; each is served by its own task until `closed`.
pub(crate) async fn run<B: Backing>(
    listener: Arc<Listener>,
    backing: B,
    shared: Arc<Shared>,
    closed: CancellationToken,
) {
    let handshakes = shared.tls.get().filter(|_| listener.expects_tls());
    if listener.expects_tls() && handshakes.is_none() {
        tracing::error!("no TLS certificate for this listener; refusing all connections");
        return refuse_all(listener).await;
    }
    let admission = Admission {
        backing,
        shared: Arc::clone(&shared),
        handshakes: handshakes.cloned(),
        closed,
    };
    loop {
        if let Some(handshakes) = handshakes {
            handshakes.room().await;
        }
        match listener.accept().await {
            Ok((Socket::Tcp(stream), Some(peer)))
                if !shared.proxies.is_empty() && shared.proxies.allows(peer) =>
            {
                let permit = Arc::clone(&shared.pending_headers).acquire_owned().await;
                let admission = admission.clone();
                tokio::spawn(async move {
                    let admitting = admission.admit_proxied(stream, peer.to_canonical());
                    admission.closed.run_until_cancelled(admitting).await;
                    drop(permit);
                });
            }
            Ok((socket, address)) => admission.admit(socket, address),
            Err(error) if is_about_the_client(&error) => {}
            Err(error) => {
                shared.refusals.note(&error);
                // Rather closed than left hanging without an answer.
                if shared.spare.give_up() {
                    if let Ok(excess) = tokio::time::timeout(SHORT_OF, listener.accept()).await {
                        drop(excess);
                    }
                    shared.spare.take_back();
                }
                sleep(SHORT_OF).await;
            }
        }
    }
}

/// The steps between accepting a connection and serving it: PROXY header, allow list, TLS handshake.
#[derive(Clone)]
struct Admission<B> {
    backing: B,
    shared: Arc<Shared>,
    /// Set on a TLS listener.
    handshakes: Option<Handshakes>,
    closed: CancellationToken,
}

impl<B: Backing> Admission<B> {
    /// The header is mandatory. If it were optional, a balancer that omits it would let clients choose their address.
    async fn admit_proxied(&self, mut stream: TcpStream, peer: IpAddr) {
        match proxy::read_client_address(&mut stream).await {
            Ok(client) => self.admit(Socket::Tcp(stream), client.or(Some(peer))),
            Err(HeaderError::Closed) => {}
            Err(error) => {
                let why = format_args!("{peer} is in proxy_protocol_from, but {error}");
                self.shared.refusals.note(&why);
            }
        }
    }

    fn admit(&self, socket: Socket, address: Option<IpAddr>) {
        let address = address.map(|address| address.to_canonical());
        if let Some(address) = address.filter(|address| !self.shared.allow.allows(*address)) {
            let why = format_args!("{address} is not in listen_allow");
            return self.shared.refusals.note(&why);
        }
        if let Err(error) = socket.prepare(&self.shared.keep_alive) {
            // Gone before we looked.
            tracing::debug!(%error, "connection failed during setup");
            return;
        }
        match (self.handshakes.clone(), socket) {
            (Some(handshakes), Socket::Tcp(stream)) => {
                let this = self.clone();
                tokio::spawn(async move {
                    let greeting = handshakes.greet(stream);
                    match this.closed.run_until_cancelled(greeting).await {
                        Some(Ok(stream)) => this.let_in(Socket::Tls(Box::new(stream)), address),
                        Some(Err(why)) => {
                            let from = address.map_or_else(String::new, |from| format!("{from}: "));
                            this.shared.refusals.note(&format_args!("{from}{why}"));
                        }
                        None => {}
                    }
                });
            }
            (_, socket) => self.let_in(socket, address),
        }
    }

    /// Serves a connection if the node lets it in. Asked before there is a task for it, so that those who are too many
    /// hold a descriptor for a moment only.
    fn let_in(&self, socket: Socket, address: Option<IpAddr>) {
        if let Some(connection) = Connection::let_in(&self.backing, socket, address, &self.shared) {
            tracing::debug!(
                client = address.map(tracing::field::display),
                "client connected"
            );
            let (shared, closed) = (Arc::clone(&self.shared), self.closed.clone());
            tokio::spawn(connection::serve(connection, shared, closed));
        }
    }
}

/// Closes every connection at once, so that clients try another node. Never returns.
pub(crate) async fn refuse_all(listener: Arc<Listener>) {
    loop {
        match listener.accept().await {
            Ok(refused) => drop(refused),
            Err(_) => sleep(SHORT_OF).await,
        }
    }
}

/// Errors of `accept` that belong to the connection that was to be accepted.
fn is_about_the_client(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    )
}

/// A descriptor kept for the moment when there is none left: given up, it lets one connection be
/// accepted, which is then closed.
#[derive(Debug)]
pub(crate) struct Spare(Mutex<Option<fs::File>>);

impl Spare {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(fs::File::open("/dev/null").ok()))
    }

    fn give_up(&self) -> bool {
        self.0.lock().take().is_some()
    }

    fn take_back(&self) {
        let mut spare = self.0.lock();
        if spare.is_none() {
            *spare = fs::File::open("/dev/null").ok();
        }
    }
}
