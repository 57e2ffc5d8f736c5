//! Binds and serves the port of the HTTP API. The Adf frontend uses the same type for its own port.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::{Arc, OnceLock},
};

use axum::Router;
use trellis_limits::PortKind;
use trellis_node::Node;
use trellis_service::AccessControl;
use trellis_tls::ServerTls;

use super::{router::router, settings::ApiSettings};
use crate::listener::{self, Tls};

/// A bound port that serves nothing until [`ApiPort::run`].
#[derive(Debug)]
pub struct ApiPort {
    listener: TcpListener,
    tls: Option<Tls>,
}

impl ApiPort {
    /// Binds the address. `[::]` means all IPv6 addresses and, unless `net.ipv6.bindv6only` is set,
    /// all IPv4 addresses.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            listener: crate::listener::bind(address)?,
            tls: None,
        })
    }

    /// Enables TLS. Plaintext is still accepted unless TLS is `required`.
    pub fn with_tls(self, server: ServerTls, required: bool) -> Self {
        Self {
            tls: Some(Tls { server, required }),
            ..self
        }
    }

    /// The bound address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves the API until the process ends. Requests fail with `not_serving` until `node` is set.
    pub async fn run(self, node: Arc<OnceLock<Node>>, settings: ApiSettings) -> io::Result<()> {
        let routes = router(node, settings.clone());
        self.serve(routes, settings.capacity.connections, settings.access)
            .await
    }

    pub(crate) async fn serve(
        self,
        routes: Router,
        connections_max: usize,
        access: AccessControl,
    ) -> io::Result<()> {
        let listener = tokio::net::TcpListener::from_std(self.listener)?;
        listener::serve(
            listener,
            PortKind::Client,
            connections_max,
            access,
            self.tls,
            routes,
        )
        .await
    }
}
