//! The addresses of real nodes, and the [`Environment`] that reaches them over TCP.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    time::{Instant, SystemTime},
};

use tokio::net::TcpStream;
use trellis_checker::history::{Nanos, SECOND};

use super::{ConnectFuture, Environment, managed};

/// The name and ports of a node.
#[derive(Clone, Debug)]
pub struct NodeAddress {
    /// The node's name in the history.
    pub name: String,
    /// The beanstalkd address.
    pub clients: SocketAddr,
    /// The admin port, if the node has one.
    pub admin: Option<SocketAddr>,
}

/// What the managed workload needs to know about a cluster.
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// The HTTP API of each node, in the same order as the [`NodeAddress`] list.
    pub addresses: Vec<SocketAddr>,
    /// The local address at which nodes reach webhook receivers.
    pub receiver: Ipv4Addr,
}

impl ApiConfig {
    /// Returns the environment variables that make a node serve its API at `address` without
    /// authentication, and allow webhooks to `receiver`.
    pub fn variables(address: SocketAddr, receiver: Ipv4Addr) -> [(String, String); 3] {
        [
            ("TRELLIS_API_LISTEN".to_owned(), address.to_string()),
            ("TRELLIS_API_AUTH".to_owned(), "none".to_owned()),
            ("TRELLIS_PUSH_ALLOW".to_owned(), format!("{receiver}/32")),
        ]
    }
}

/// The [`Environment`] of a [`Recording`](super::Recording): TCP sockets and the system clocks.
pub(super) struct RealEnvironment {
    pub(super) nodes: Vec<NodeAddress>,
    pub(super) apis: ApiConfig,
    pub(super) start: Instant,
}

fn connect(address: SocketAddr) -> ConnectFuture<TcpStream> {
    Box::pin(async move {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    })
}

impl Environment for RealEnvironment {
    type Stream = TcpStream;

    fn connect(&self, node: usize) -> ConnectFuture<TcpStream> {
        connect(self.nodes[node].clients)
    }

    fn connect_api(&self, node: usize) -> ConnectFuture<TcpStream> {
        connect(self.apis.addresses[node])
    }

    fn endpoint(&self, handler: managed::Responder) -> io::Result<managed::Endpoint> {
        managed::listen(self.apis.receiver, handler)
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    fn now(&self) -> Nanos {
        let nanos = u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(Nanos::MAX);
        SECOND.saturating_add(nanos)
    }
}
