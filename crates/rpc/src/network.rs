//! The byte transport between nodes: the [`Network`] trait and its TCP implementation.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    future::{BoxFuture, select_ok},
    stream::BoxStream,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tonic::transport::server::{Connected, TcpIncoming};
use trellis_limits::ClientLog;
use trellis_tls::{Duplex, TlsMode};
use trellis_types::AllowList;

use crate::dns::DnsCache;

/// The timeout for establishing a TCP connection, not including name resolution.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest random delay before the attempt at one of several addresses.
const CONNECT_JITTER: Duration = Duration::from_millis(10);

/// How long a connection to this machine waits for one to another address of the same name.
const OTHER_MACHINE_WAIT: Duration = Duration::from_millis(100);

/// A stream of accepted connections.
pub type Incoming = BoxStream<'static, io::Result<PeerStream>>;

/// Opens and accepts connections between nodes. Production uses TCP or TLS, and the simulation has
/// its own implementation.
pub trait Network: Send + Sync + 'static {
    /// Resolves `address` (host:port) and connects to it.
    ///
    /// The error is [`io::ErrorKind::ConnectionRefused`] if the host is up but no process listens,
    /// and [`io::ErrorKind::NotFound`] if the name cannot be resolved. If the host does not
    /// respond, the call fails with another error within about two seconds.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<PeerStream>>;

    /// Tests whether `address` accepts connections, without sending any data. The errors are those
    /// of [`Self::connect`].
    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        self.connect(address).map_ok(drop).boxed()
    }

    /// Forgets what `address` last resolved to, because another node responds there.
    fn forget_address(&self, _address: &str) {}

    /// Listens on `address`. Fails if the port cannot be bound.
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Incoming>>;

    /// Whether the operator has chosen which machines may connect, with `peer_allow` or by
    /// requiring TLS.
    fn restricts_peers(&self) -> bool {
        false
    }

    /// Returns the TLS mode and the addresses for which it fell back to plaintext. The default
    /// reports that TLS is off.
    fn tls_status(&self) -> TlsStatus {
        TlsStatus::default()
    }
}

/// The state of TLS between this node and its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsStatus {
    /// This node's `peer_tls` setting.
    pub mode: TlsMode,
    /// For each address that is reached in plaintext although it seems to support TLS, why the
    /// handshake failed.
    pub fallback_reasons: BTreeMap<String, String>,
}

/// Plain TCP connections. Clones share the DNS cache.
#[derive(Clone, Debug, Default)]
pub struct TcpNetwork {
    dns: DnsCache,
    allow: AllowList,
}

impl TcpNetwork {
    /// Accepts connections only from the addresses in `allow`. Others are closed before any data is
    /// read.
    pub fn with_allow_list(allow: AllowList) -> Self {
        Self {
            dns: DnsCache::default(),
            allow,
        }
    }

    /// Like [`Network::connect`], but returns the socket.
    pub(crate) async fn connect_tcp(&self, address: &str) -> io::Result<TcpStream> {
        let addresses = self.dns.resolve(address).await?;
        timeout(CONNECT_TIMEOUT, connect_to_any(addresses))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Binds `address` and returns the connections that the allow list admits.
    pub(crate) async fn listen_tcp(
        &self,
        address: SocketAddr,
    ) -> io::Result<BoxStream<'static, io::Result<TcpStream>>> {
        let allow = self.allow.clone();
        let listener = TcpListener::bind(address).await?;
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let refusal_log = ClientLog::new("refusing connections to the peer port");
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

    fn forget_address(&self, address: &str) {
        self.dns.forget(address);
    }

    fn restricts_peers(&self) -> bool {
        !self.allow.is_empty()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Incoming>> {
        let this = self.clone();
        async move {
            let incoming = this.listen_tcp(address).await?;
            let accept = |stream: TcpStream| {
                let source = stream.peer_addr().ok();
                PeerStream::new(stream).coming_from(source.map(|source| source.ip()))
            };
            Ok(incoming.map_ok(accept).boxed())
        }
        .boxed()
    }
}

/// Whether the allow list includes the remote address of `stream`. Logs the address if it does not.
fn is_allowed(allow: &AllowList, stream: &TcpStream, refusal_log: &ClientLog) -> bool {
    // A socket without a peer address has already been disconnected.
    let address = stream.peer_addr().map(|address| address.ip());
    let allowed = address.as_ref().is_ok_and(|address| allow.allows(*address));
    if let (Ok(address), false) = (address, allowed) {
        refusal_log.record(&format_args!("{address} is not in peer_allow"));
    }
    allowed
}

/// Tries all addresses at once and returns the first connection. An unresponsive address, which is
/// common with IPv6, then cannot use up the timeout of the others.
///
/// A name may resolve to all nodes of a cluster. This machine therefore comes last, and the nearest
/// of the others, which may be empty too, does not always win.
async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let has_choice = addresses.len() > 1;
    let attempt = async |address| {
        if has_choice {
            sleep(CONNECT_JITTER.mul_f64(rand::random())).await;
        }
        TcpStream::connect(address).await
    };
    let (mut stream, others) =
        select_ok(addresses.into_iter().map(|to| attempt(to).boxed())).await?;
    if stream.local_addr()?.ip() == stream.peer_addr()?.ip()
        && !others.is_empty()
        && let Ok(Ok((other, _))) = timeout(OTHER_MACHINE_WAIT, select_ok(others)).await
    {
        stream = other;
    }
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A connection between two nodes, over any transport.
pub struct PeerStream(Pin<Box<dyn Duplex>>, Source);

/// The remote address of an accepted connection, if the transport has one.
#[derive(Clone, Copy, Debug)]
pub struct Source(pub(crate) Option<IpAddr>);

impl PeerStream {
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        Self(Box::pin(stream), Source(None))
    }

    pub(crate) fn coming_from(self, source: Option<IpAddr>) -> Self {
        Self(self.0, Source(source))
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

impl Connected for PeerStream {
    type ConnectInfo = Source;

    fn connect_info(&self) -> Source {
        self.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection to 127.0.0.2 comes from 127.0.0.1, so it seems to lead to another machine.
    #[tokio::test]
    async fn a_name_leads_to_this_machine_only_if_no_other_answers() {
        let own = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.2:0").await.unwrap();
        let addresses = [&own, &other].map(|listener| listener.local_addr().unwrap());
        let connect = async || connect_to_any(addresses.into()).await?.peer_addr();
        assert_eq!(connect().await.unwrap(), addresses[1]);
        drop(other);
        assert_eq!(connect().await.unwrap(), addresses[0]);
    }
}
