//! gRPC channels to other nodes.
//!
//! [`Peers`] keeps a separate HTTP/2 connection for each node and [`ChannelKind`], so that bulk
//! transfers such as snapshots cannot delay heartbeats.

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tonic::{
    Status,
    transport::{Endpoint, Server},
};
use trellis_types::{NodeId, limits::API_CONNECTIONS_MAX};

use crate::{
    BootId, GRPC_MESSAGE_BYTES_MAX, Network, SharedIdentity, TcpNetwork, TlsStatus,
    pb::{peer_client::PeerClient, raft_client::RaftClient},
    peer_channel::{ChannelContext, PeerChannel},
};

/// Both the HTTP/2 keepalive interval and the time allowed for its acknowledgement.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The HTTP/2 flow control window of a stream. It holds several full log entries, so replication
/// rarely waits for window updates.
const STREAM_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;
/// The flow control windows of [`ChannelKind::Clients`]. Unread data counts against both. The
/// connection's window is the largest that HTTP/2 allows, and covers [`API_CONNECTIONS_MAX`]
/// stalled streams.
const CLIENT_STREAM_WINDOW_BYTES: u32 = 128 * 1024;
const CLIENT_CONNECTION_WINDOW_BYTES: u32 = i32::MAX as u32;
const _: () = assert!(
    CLIENT_STREAM_WINDOW_BYTES as usize * API_CONNECTIONS_MAX
        < CLIENT_CONNECTION_WINDOW_BYTES as usize
);

/// The kind of traffic on a connection. Each kind has its own connection, so that bulk traffic
/// cannot delay urgent messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChannelKind {
    /// Log entries.
    Append,
    /// Heartbeats, votes and leadership transfers.
    Heartbeat,
    /// Snapshots.
    Snapshot,
    /// The forward stream: a node's batches to the leader, and the leader's pings.
    Forward,
    /// Requests and workers that are forwarded to another group. Each stream is read as slowly as
    /// its client reads.
    Clients,
    /// All other calls, such as read index requests, hellos and membership changes.
    Control,
}

/// The result of a connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    /// The address accepts connections, although the process may not respond to requests.
    Connected,
    /// The host is up, but no process listens on the port.
    Refused,
    /// The name does not resolve, the host is down, or the network is partitioned.
    Unreachable,
    /// The attempt failed for a local reason, such as a lack of file descriptors, and says nothing
    /// about the address.
    Unknown,
}

impl Reachability {
    /// Whether a process may be running at the address, even if it does not respond.
    pub fn may_be_running(self) -> bool {
        matches!(self, Self::Connected | Self::Unknown)
    }
}

impl From<io::ErrorKind> for Reachability {
    fn from(kind: io::ErrorKind) -> Self {
        match kind {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
            | io::ErrorKind::NotFound
            | io::ErrorKind::TimedOut => Self::Unreachable,
            _ => Self::Unknown,
        }
    }
}

/// This node's connections to other nodes, one per node and [`ChannelKind`].
///
/// A connection is opened on first use. After it breaks or reaches the wrong node, the next
/// request resolves the name again and reconnects.
#[derive(Clone)]
pub struct Peers {
    context: Arc<ChannelContext>,
    channels: Arc<Mutex<HashMap<(NodeId, ChannelKind), PeerChannel>>>,
}

impl Peers {
    /// Creates an empty pool that connects over plain TCP.
    pub fn new(identity: SharedIdentity) -> Self {
        Self::with_network(identity, Arc::new(TcpNetwork::default()))
    }

    /// Creates an empty pool that connects over `network`.
    pub fn with_network(identity: SharedIdentity, network: Arc<dyn Network>) -> Self {
        Self {
            context: Arc::new(ChannelContext {
                identity,
                network,
                misdirected_at: Mutex::default(),
            }),
            channels: Arc::default(),
        }
    }

    pub fn tls_status(&self) -> TlsStatus {
        self.context.network.tls_status()
    }

    /// The identity that this node sends with its requests.
    pub fn identity(&self) -> &SharedIdentity {
        &self.context.identity
    }

    /// Returns the channel of this kind to `node` at `address` (host:port). A cached channel to
    /// another address is replaced.
    ///
    /// `NodeId(0)` addresses whichever node listens there. Such a channel is not cached, and works
    /// only for methods that are exempt from the check of the receiver's ID.
    ///
    /// # Errors
    ///
    /// `INVALID_ARGUMENT` if `address` is malformed.
    pub fn channel(
        &self,
        node: NodeId,
        address: &str,
        kind: ChannelKind,
    ) -> Result<PeerChannel, Status> {
        if node == NodeId::default() {
            return self.new_channel(node, address, kind);
        }
        let mut channels = self.channels.lock();
        match channels.get(&(node, kind)) {
            Some(channel) if channel.address() == address => Ok(channel.clone()),
            _ => {
                let channel = self.new_channel(node, address, kind)?;
                channels.insert((node, kind), channel.clone());
                Ok(channel)
            }
        }
    }

    /// Returns a client for the node's `Raft` service. The arguments and errors are those of
    /// [`Self::channel`].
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

    /// Returns a client for the node's `Peer` service. The arguments and errors are those of
    /// [`Self::channel`].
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

    fn new_channel(
        &self,
        node: NodeId,
        address: &str,
        kind: ChannelKind,
    ) -> Result<PeerChannel, Status> {
        let (stream_window, connection_window) = match kind {
            ChannelKind::Clients => (CLIENT_STREAM_WINDOW_BYTES, CLIENT_CONNECTION_WINDOW_BYTES),
            _ => (STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES),
        };
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| Status::invalid_argument(format!("`{address}` is not host:port")))?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true)
            // Data that was in transit when its response was dropped can count as an error. The
            // count never falls, so any limit would eventually end all calls on the connection.
            .http2_max_local_error_reset_streams(None)
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(connection_window);
        Ok(PeerChannel::new(
            self.context.clone(),
            node,
            address,
            endpoint,
        ))
    }

    /// Drops the cached channels to `node`, which close once they are unused. Also forgets its boot
    /// ID, so that the next process with its node ID is accepted.
    pub fn forget(&self, node: NodeId) {
        self.identity().boot_ids().accept(node, BootId::UNKNOWN);
        self.channels.lock().retain(|(id, _), _| *id != node);
    }

    /// Whether the host at `address` is up but refuses connections, which indicates that the
    /// process has exited (design 14). Returns false for a host that does not respond.
    pub async fn is_connection_refused(&self, address: &str) -> bool {
        self.probe(address).await == Reachability::Refused
    }

    /// Tests whether `address` accepts a new connection. Over TCP this takes at most one second
    /// after name resolution.
    pub async fn probe(&self, address: &str) -> Reachability {
        match self.context.network.probe(address).await {
            Ok(_) => Reachability::Connected,
            Err(error) => error.kind().into(),
        }
    }
}

/// Returns a gRPC server builder with the keepalive and default window settings that [`Peers`]
/// uses.
pub fn server_builder() -> Server {
    Server::builder()
        .tcp_nodelay(true)
        // A process that resumes after a pause finds many requests that were canceled meanwhile.
        // The default limit would close the connection.
        .http2_max_pending_accept_reset_streams(Some(4_096))
        // No limit, for the same reason as in `Peers`: the count of these errors never falls.
        .http2_max_local_error_reset_streams(None)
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
