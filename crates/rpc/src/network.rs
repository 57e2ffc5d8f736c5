use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::{
    FutureExt, StreamExt, TryFutureExt,
    future::{BoxFuture, select_ok},
    stream::BoxStream,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tonic::transport::server::{Connected, TcpIncoming};
use trellis_tls::RateLimitedLog;
use trellis_types::AllowList;

use crate::{TlsStatus, dns::DnsCache};

/// How long a connection may take to come up, once it is known where to.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Connections as they come in.
pub type Incoming = BoxStream<'static, io::Result<PeerStream>>;

/// What carries bytes between nodes: TCP in a cluster, something made up in a simulation.
pub trait Network: Send + Sync + 'static {
    /// A connection to `address` (host:port), its name resolved anew. A host that is alive and
    /// says that no process listens is [`io::ErrorKind::ConnectionRefused`], a name without an
    /// address [`io::ErrorKind::NotFound`]; silence is another error, within a second or two.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<PeerStream>>;

    /// What becomes of a connection to `address`, with the same errors, without a word being said over it.
    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        self.connect(address).map_ok(drop).boxed()
    }

    /// Listens on `address`.
    ///
    /// # Errors
    ///
    /// The port can't be had.
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Incoming>>;

    /// How connections are protected.
    fn tls_status(&self) -> TlsStatus {
        TlsStatus::default()
    }
}

/// The network of the operating system. Clones share what they know of names.
#[derive(Clone, Debug, Default)]
pub struct TcpNetwork {
    dns: DnsCache,
    allow: AllowList,
}

impl TcpNetwork {
    /// One that takes connections only from there; others are closed before a byte is read.
    pub fn with_allow_list(allow: AllowList) -> Self {
        Self {
            dns: DnsCache::default(),
            allow,
        }
    }
}

impl TcpNetwork {
    /// See [`Network::connect`].
    pub(crate) async fn connect_tcp(&self, address: &str) -> io::Result<TcpStream> {
        let addresses = self.dns.resolve(address).await?;
        timeout(CONNECT_TIMEOUT, connect_to_any(addresses))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Connections as they come in, from where they may.
    pub(crate) async fn listen_tcp(
        &self,
        address: SocketAddr,
    ) -> io::Result<BoxStream<'static, io::Result<TcpStream>>> {
        let allow = self.allow.clone();
        let listener = TcpListener::bind(address).await?;
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let refusal_log = RateLimitedLog::new("refusing connections to the peer port");
        let incoming = incoming.filter(move |stream| {
            let allowed = stream
                .as_ref()
                .map_or(true, |stream| is_allowed(&allow, stream, &refusal_log));
            std::future::ready(allowed)
        });
        Ok(incoming.boxed())
    }
}

impl Network for TcpNetwork {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<PeerStream>> {
        let (this, address) = (self.clone(), address.to_owned());
        async move { this.connect_tcp(&address).await.map(PeerStream::new) }.boxed()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Incoming>> {
        let this = self.clone();
        async move {
            let incoming = this.listen_tcp(address).await?;
            Ok(incoming.map(|stream| stream.map(PeerStream::new)).boxed())
        }
        .boxed()
    }
}

/// Whether `stream` comes from an address that may connect.
fn is_allowed(allow: &AllowList, stream: &TcpStream, refusal_log: &RateLimitedLog) -> bool {
    // Gone already, if it has none.
    let address = stream.peer_addr().map(|address| address.ip());
    let allowed = address.as_ref().is_ok_and(|address| allow.allows(*address));
    if let (Ok(address), false) = (address, allowed) {
        refusal_log.record(&format_args!("{address} is not in peer_allow"));
    }
    allowed
}

/// Takes the first of a name's addresses that answers. All are tried at once: one that is silent,
/// as IPv6 often is, must not use up the time of the others.
async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let attempts = addresses
        .into_iter()
        .map(|address| TcpStream::connect(address).boxed());
    let (stream, _) = select_ok(attempts).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

trait Duplex: AsyncRead + AsyncWrite + Send {}
impl<S: AsyncRead + AsyncWrite + Send> Duplex for S {}

/// One connection between nodes.
pub struct PeerStream(Pin<Box<dyn Duplex>>);

impl PeerStream {
    /// Over any stream of bytes.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        Self(Box::pin(stream))
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.as_mut().poll_read(context, buffer)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.as_mut().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.as_mut().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.as_mut().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.as_mut().poll_shutdown(context)
    }
}

/// Nothing of a connection matters to a service: who sends stands in each request.
impl Connected for PeerStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}
