//! Runs `trellis proxy` on the host of the clients, with the simulated network in place of TCP.

use std::{io, net::SocketAddr, time::Duration};

use trellis_beanstalk::Socket;
use trellis_proxy::{Connector, NodeAddress, NodeStream, Proxy, ProxySettings};

use super::{
    net::{CLIENT_HOST, Port, frontend_stream},
    world::World,
};

/// Shorter than the time for which a client waits for a reply.
const RESUME_TIMEOUT: Duration = Duration::from_secs(9);

/// Starts a proxy for the initial members.
pub(super) fn start(world: &World) -> Proxy {
    let (net, names) = (world.net.clone(), world.clients.nodes.clone());
    // The port of an address is the index of its node.
    let address = |index| NodeAddress {
        socket: SocketAddr::from(([0; 4], index)),
        tls_name: None,
    };
    let addresses = (0..).take(names.len()).map(address).collect();
    let connector: Connector = Box::new(move |address| {
        let name = &names[usize::from(address.socket.port())];
        let connecting = net.connect(CLIENT_HOST, name, Port::Clients);
        Box::pin(async move {
            let socket = connecting.await.map_err(io::Error::other)??;
            Ok(Box::new(socket) as Box<dyn NodeStream>)
        })
    });
    let settings = ProxySettings {
        resume_timeout: RESUME_TIMEOUT,
        // I21 requires a new client to be served from the moment the cluster works again, whereas a
        // proxy that is closing new connections needs a probe to notice that.
        outage_timeout: Duration::from_secs(3_600),
        connections_max: usize::MAX,
    };
    let proxy = Proxy::new(settings, connector);
    proxy.set_nodes(addresses);
    let probing = proxy.clone();
    world.spawn_client(async move { probing.probe().await });

    let (mut clients, accepting) = (world.net.listen(CLIENT_HOST, Port::Clients), proxy.clone());
    world.spawn_client(async move {
        while let Some(client) = clients.recv().await {
            accepting.serve(Socket::Simulated(frontend_stream(client)), None);
        }
    });
    proxy
}
