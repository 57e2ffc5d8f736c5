use std::{collections::HashMap, io, sync::Arc, time::Duration};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::{
    Request, Status,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint, Server, Uri},
};
use trellis_types::{NodeId, limits::API_CONNECTIONS_MAX};

use crate::{
    BootId, GRPC_MESSAGE_BYTES_MAX, Network, SharedIdentity, TcpNetwork, TlsStatus,
    pb::{peer_client::PeerClient, raft_client::RaftClient},
};

/// A silent connection is asked after this time, and given up after the same time again.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// A stream never waits for window updates while this much is in flight: several full entries.
const STREAM_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;
/// The windows of [`Lane::Clients`]. Unread data counts against both, so the connection's window, which is the largest
/// that HTTP/2 allows, covers a stalled stream for every connection that a node accepts.
const CLIENT_STREAM_WINDOW_BYTES: u32 = 128 * 1024;
const CLIENT_CONNECTION_WINDOW_BYTES: u32 = i32::MAX as u32;
const _: () = assert!(
    CLIENT_STREAM_WINDOW_BYTES as usize * API_CONNECTIONS_MAX
        < CLIENT_CONNECTION_WINDOW_BYTES as usize
);

/// What a connection is for. Each has its own, so that no load delays what must be quick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChannelKind {
    /// Log entries.
    Append,
    /// Heartbeats, votes, leadership transfers.
    Heartbeat,
    /// Snapshots.
    Snapshot,
    /// Batches and pings between origins and the leader.
    Forward,
    /// Requests and workers that are forwarded to another group. Each stream is read as slowly as its client reads.
    Clients,
    /// Everything else: reads, hello, membership.
    Control,
}

/// What became of an attempt to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    /// Something takes connections; it need not answer them.
    Connected,
    /// The host is alive and says that no process listens.
    Refused,
    /// The name has no address, the host is away, or the way to it is cut.
    Unreachable,
}

/// A connection that signs every request with who sends it and for whom it is meant.
pub type PeerChannel = InterceptedService<Channel, IdentityInterceptor>;

/// The connections of this node to others: one per member and [`Lane`], opened when first used,
/// opened again (and the name resolved again) by the first request after it broke.
#[derive(Clone)]
pub struct Peers {
    identity: SharedIdentity,
    network: Arc<dyn Network>,
    channels: Arc<Mutex<HashMap<(NodeId, ChannelKind), CachedChannel>>>,
}

/// A connection and the address that it goes to.
type CachedChannel = (String, Channel);

impl Peers {
    /// No connection yet; they will be TCP.
    pub fn new(identity: SharedIdentity) -> Self {
        Self::with_network(identity, Arc::new(TcpNetwork::default()))
    }

    /// No connection yet; they will go over `network`.
    pub fn with_network(identity: SharedIdentity, network: Arc<dyn Network>) -> Self {
        Self {
            identity,
            network,
            channels: Arc::default(),
        }
    }

    /// How connections to others are protected.
    pub fn tls_status(&self) -> TlsStatus {
        self.network.tls_status()
    }

    /// Who this node is to others.
    pub fn identity(&self) -> &SharedIdentity {
        &self.identity
    }

    /// The connection to `node` at `address` (host:port) for `lane`. `NodeId(0)` asks whoever is
    /// there; only methods that are exempt from the target check answer it.
    ///
    /// # Errors
    ///
    /// INVALID_ARGUMENT if `address` is no host:port.
    pub fn channel(
        &self,
        node: NodeId,
        address: &str,
        kind: ChannelKind,
    ) -> Result<PeerChannel, Status> {
        let channel = if node == NodeId::default() {
            self.new_channel(address, kind)?
        } else {
            let mut channels = self.channels.lock();
            match channels.get(&(node, kind)) {
                Some((cached_address, channel)) if cached_address == address => channel.clone(),
                _ => {
                    let channel = self.new_channel(address, kind)?;
                    channels.insert((node, kind), (address.to_owned(), channel.clone()));
                    channel
                }
            }
        };
        let interceptor = IdentityInterceptor {
            identity: self.identity.clone(),
            to: node,
        };
        Ok(InterceptedService::new(channel, interceptor))
    }

    /// A client of the member's Raft service.
    ///
    /// # Errors
    ///
    /// As [`Self::channel`].
    pub fn raft_client(
        &self,
        node: NodeId,
        address: &str,
        kind: ChannelKind,
    ) -> Result<RaftClient<PeerChannel>, Status> {
        Ok(RaftClient::new(self.channel(node, address, kind)?)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// A client of the node's Peer service.
    ///
    /// # Errors
    ///
    /// As [`Self::channel`].
    pub fn peer_client(
        &self,
        node: NodeId,
        address: &str,
        kind: ChannelKind,
    ) -> Result<PeerClient<PeerChannel>, Status> {
        Ok(PeerClient::new(self.channel(node, address, kind)?)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    fn new_channel(&self, address: &str, kind: ChannelKind) -> Result<Channel, Status> {
        let (stream_window, connection_window) = match kind {
            ChannelKind::Clients => (CLIENT_STREAM_WINDOW_BYTES, CLIENT_CONNECTION_WINDOW_BYTES),
            _ => (STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES),
        };
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| Status::invalid_argument(format!("`{address}` is not host:port")))?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(connection_window);
        let network = self.network.clone();
        Ok(
            endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
                let address = uri.authority().map(ToString::to_string).unwrap_or_default();
                let connecting = network.connect(&address);
                async move { connecting.await.map(TokioIo::new) }
            })),
        )
    }

    /// Closes the connections to `node` as soon as nothing uses them; whoever comes next may count
    /// as it.
    pub fn forget(&self, node: NodeId) {
        self.identity.boot_ids().accept(node, BootId::UNKNOWN);
        self.channels.lock().retain(|(id, _), _| *id != node);
    }

    /// Whether a new connection to `address` is refused: the host is alive and says that no process
    /// listens (design 14). Silence, or a host that is away, is `false`. Takes as long as
    /// [`Network::connect`].
    pub async fn is_connection_refused(&self, address: &str) -> bool {
        self.probe(address).await == Reachability::Refused
    }

    /// What becomes of a new connection to `address`. Takes at most a second.
    pub async fn probe(&self, address: &str) -> Reachability {
        match self.network.probe(address).await {
            Ok(_) => Reachability::Connected,
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Reachability::Refused,
            Err(_) => Reachability::Unreachable,
        }
    }
}

/// Says in every request who sends it and for whom it is meant.
#[derive(Clone)]
pub struct IdentityInterceptor {
    identity: SharedIdentity,
    to: NodeId,
}

impl Interceptor for IdentityInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.identity
            .write_metadata(request.metadata_mut(), self.to)?;
        Ok(request)
    }
}

/// A server whose connections are tuned like those of [`Peers`].
pub fn server_builder() -> Server {
    Server::builder()
        .tcp_nodelay(true)
        // A process that was frozen finds that many requests have been given up meanwhile.
        .http2_max_pending_accept_reset_streams(Some(4_096))
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::{ClusterId, Identity};

    fn peers() -> Peers {
        Peers::new(SharedIdentity::new(Identity {
            cluster: ClusterId(1),
            node: NodeId(1),
        }))
    }

    #[tokio::test]
    async fn only_a_closed_port_counts_as_a_refused_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        assert!(!peers().is_connection_refused(&address).await);
        drop(listener);
        assert!(peers().is_connection_refused(&address).await);
        assert!(
            !peers()
                .is_connection_refused("no.such.name.invalid:1")
                .await
        );
    }

    #[tokio::test]
    async fn an_invalid_address_is_an_error() {
        assert!(
            peers()
                .channel(NodeId(2), "no port or \n rubbish", ChannelKind::Control)
                .is_err()
        );
    }
}
