//! Runs the connections between nodes over the simulated network.

use std::{io, net::SocketAddr, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use tokio::time::timeout;
use trellis_rpc::{Incoming, Network, PeerStream};

use super::net::{HostId, Net, Port};

/// The same timeout as for real TCP connections between nodes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// One host's implementation of [`Network`].
pub(super) struct SimNetwork {
    net: Net,
    host: HostId,
}

impl SimNetwork {
    pub(super) fn new(net: Net, host: HostId) -> Self {
        Self { net, host }
    }
}

impl Network for SimNetwork {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<PeerStream>> {
        let name = address.split(':').next().unwrap_or_default();
        let connecting = self.net.connect(self.host, name, Port::Peers);
        async move {
            match timeout(CONNECT_TIMEOUT, connecting).await {
                Ok(Ok(socket)) => Ok(PeerStream::new(socket?)),
                Ok(Err(_)) => Err(io::ErrorKind::ConnectionReset.into()),
                Err(_) => Err(io::ErrorKind::TimedOut.into()),
            }
        }
        .boxed()
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Incoming>> {
        let listener = self.net.listen(self.host, Port::Peers);
        let incoming = stream::unfold(listener, |mut listener| async move {
            let socket = listener.recv().await?;
            Some((Ok(PeerStream::new(socket)), listener))
        });
        async move { Ok(incoming.boxed()) }.boxed()
    }
}
