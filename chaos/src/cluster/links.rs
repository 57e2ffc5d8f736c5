//! TCP proxies between the nodes, which can delay, throttle and reset peer connections.
//!
//! Each node's host name resolves to a proxy, which identifies the calling node by its source
//! address. The proxy connects to the called node from an address reserved for the caller, so that
//! packet filters can still tell the nodes apart.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream, tcp},
    runtime::Runtime,
    sync::{mpsc, watch},
    time::{Instant, sleep, sleep_until},
};
use trellis_testkit::network::{Network, PEER_PORT};

use super::topology::{PROXY_LISTEN_OFFSET, PROXY_SOURCE_OFFSET, host};

/// The number of chunks buffered per direction of a connection. Beyond that, a slow link applies
/// backpressure.
const CHUNKS_MAX: usize = 64;

/// The maximum size of a chunk, which is the result of one read.
const CHUNK_BYTES: usize = 16 * 1024;

/// The delay and bandwidth of the link between two nodes, in both directions. The default adds no
/// delay and has no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkSettings {
    /// The minimum delay of each chunk.
    pub delay: Duration,
    /// The maximum additional delay, chosen at random for each chunk. Chunks are not reordered.
    pub jitter: Duration,
    /// The bandwidth limit of each direction of each connection. `None` means unlimited.
    pub bytes_per_second: Option<u64>,
}

/// The proxies in front of all peer ports, and the runtime on which they run.
pub struct Links {
    runtime: Runtime,
    state: Arc<ProxyState>,
}

struct ProxyState {
    /// Indexed by the calling node, then by the called node.
    links: Vec<Vec<Link>>,
    /// The last byte of the address on which each node currently listens for peers.
    peer_hosts: Vec<AtomicU8>,
    /// The first three bytes of all addresses.
    subnet: [u8; 3],
}

struct Link {
    settings: watch::Sender<LinkSettings>,
    /// Incrementing this resets all open connections of the link.
    reset_count: watch::Sender<u64>,
    bytes: AtomicU64,
    streams: AtomicU64,
}

impl Links {
    /// Starts a proxy for the peer port of each of `node_count` nodes.
    pub(super) fn start(network: &Network, node_count: usize) -> Result<Self> {
        let link = || Link {
            settings: watch::Sender::default(),
            reset_count: watch::Sender::default(),
            bytes: AtomicU64::new(0),
            streams: AtomicU64::new(0),
        };
        let row = || (0..node_count).map(|_| link()).collect();
        let [a, b, c, _] = network.root_address().octets();
        let state = Arc::new(ProxyState {
            links: (0..node_count).map(|_| row()).collect(),
            peer_hosts: (0..node_count)
                .map(|node| AtomicU8::new(host(node)))
                .collect(),
            subnet: [a, b, c],
        });
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("links")
            .enable_all()
            .build()?;
        for callee in 0..node_count {
            let address = state.socket_address(host(callee) + PROXY_LISTEN_OFFSET, PEER_PORT);
            let listener = runtime
                .block_on(TcpListener::bind(address))
                .with_context(|| format!("cannot bind a proxy to {address}"))?;
            runtime.spawn(accept(listener, callee, Arc::clone(&state)));
        }
        Ok(Self { runtime, state })
    }

    /// Forwards new connections for `node` to the address whose last byte is `host`.
    pub(super) fn set_peer_host(&self, node: usize, host: u8) {
        self.state.peer_hosts[node].store(host, Ordering::Relaxed);
    }

    /// Changes the link between two nodes, for existing and new connections from either side.
    pub fn set(&self, one: usize, other: usize, settings: LinkSettings) {
        for (caller, callee) in [(one, other), (other, one)] {
            self.state.links[caller][callee]
                .settings
                .send_replace(settings);
        }
    }

    /// Resets all open connections between two nodes and returns their number. The nodes can
    /// reconnect at once.
    pub fn reset_streams(&self, one: usize, other: usize) -> u64 {
        let mut streams = 0;
        for (caller, callee) in [(one, other), (other, one)] {
            let link = &self.state.links[caller][callee];
            streams += link.streams.load(Ordering::Relaxed);
            link.reset_count.send_modify(|count| *count += 1);
        }
        streams
    }

    /// Returns the total number of bytes forwarded between two nodes, in both directions.
    pub fn bytes(&self, one: usize, other: usize) -> u64 {
        let bytes_of = |caller: usize, callee: usize| {
            self.state.links[caller][callee]
                .bytes
                .load(Ordering::Relaxed)
        };
        bytes_of(one, other) + bytes_of(other, one)
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        // Shutting down the runtime drops its tasks, which closes their connections.
        let placeholder = tokio::runtime::Builder::new_current_thread().build();
        if let Ok(empty_runtime) = placeholder {
            std::mem::replace(&mut self.runtime, empty_runtime).shutdown_background();
        }
    }
}

impl ProxyState {
    fn socket_address(&self, host: u8, port: u16) -> SocketAddr {
        let [a, b, c] = self.subnet;
        SocketAddr::from(([a, b, c, host], port))
    }

    /// Returns the node whose host has this IP address.
    fn node_for_address(&self, address: SocketAddr) -> Option<usize> {
        let nodes = self.links.len();
        (0..nodes).find(|node| self.socket_address(host(*node), 0).ip() == address.ip())
    }
}

async fn accept(listener: TcpListener, callee: usize, state: Arc<ProxyState>) {
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(Duration::from_millis(10)).await;
            continue;
        };
        let Some(caller) = state.node_for_address(from) else {
            continue;
        };
        tokio::spawn(proxy_stream(stream, caller, callee, Arc::clone(&state)));
    }
}

/// Proxies one connection until a direction ends or the link is reset.
async fn proxy_stream(stream: TcpStream, caller: usize, callee: usize, state: Arc<ProxyState>) {
    let upstream = async {
        let socket = TcpSocket::new_v4()?;
        socket.bind(state.socket_address(host(caller) + PROXY_SOURCE_OFFSET, 0))?;
        let target = state.peer_hosts[callee].load(Ordering::Relaxed);
        let target = state.socket_address(target, PEER_PORT);
        socket.connect(target).await
    };
    // If the target is unreachable, reset the caller's connection, much as a refused connection
    // would be.
    let Ok(Ok(upstream)) = tokio::time::timeout(Duration::from_secs(5), upstream).await else {
        let _ = stream.set_zero_linger();
        return;
    };
    let _ = (stream.set_nodelay(true), upstream.set_nodelay(true));
    let link = &state.links[caller][callee];
    let mut resets = link.reset_count.subscribe();
    resets.mark_unchanged();
    link.streams.fetch_add(1, Ordering::Relaxed);
    let _ = (stream.set_zero_linger(), upstream.set_zero_linger());
    let (from_caller, to_caller) = stream.into_split();
    let (from_callee, to_callee) = upstream.into_split();
    tokio::select! {
        () = forward(from_caller, to_callee, link) => {}
        () = forward(from_callee, to_caller, link) => {}
        _ = resets.changed() => {}
    }
    link.streams.fetch_sub(1, Ordering::Relaxed);
}

/// Copies one direction of a connection, applying the link's delay and bandwidth limit.
async fn forward(mut from: tcp::OwnedReadHalf, mut to: tcp::OwnedWriteHalf, link: &Link) {
    let (send, mut receive) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let read = async {
        let mut bytes = vec![0; CHUNK_BYTES];
        let mut last_due = Instant::now();
        while let Ok(count @ 1..) = from.read(&mut bytes).await {
            let settings = *link.settings.borrow();
            let jitter = rand::random_range(0..=settings.jitter.as_micros().min(1 << 40) as u64);
            let due = Instant::now() + settings.delay + Duration::from_micros(jitter);
            last_due = last_due.max(due);
            if send
                .send((last_due, bytes[..count].to_vec()))
                .await
                .is_err()
            {
                return;
            }
        }
        drop(send);
    };
    let write = async {
        while let Some((due, chunk)) = receive.recv().await {
            sleep_until(due).await;
            let limit = link.settings.borrow().bytes_per_second;
            if let Some(limit) = limit {
                let transfer_seconds = chunk.len() as f64 / limit.max(1) as f64;
                sleep(Duration::from_secs_f64(transfer_seconds)).await;
            }
            if to.write_all(&chunk).await.is_err() {
                return;
            }
            link.bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        }
    };
    // The writer continues after the reader has reached the end, so that buffered chunks are still
    // delivered.
    tokio::join!(read, write);
}
