//! Tests of the proxy with real nodes and sockets, in one process.

mod shortcuts;
mod slow_nodes;
mod start_and_stop;

use std::net::SocketAddr;

use trellis_beanstalk::{Frontend, FrontendSettings, ListenAddress, Listener};
use trellis_harness::{WAIT_TIMEOUT, nodes::Cluster};
use trellis_proxy::{NodeAddress, Proxy, ProxySettings};
use trellis_testkit::{Client, process::free_port};
use trellis_wire::beanstalk::Request;

fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port().expect("a port")).into()
}

/// Returns the cluster and the beanstalkd addresses of its nodes.
fn start(names: &[&str]) -> (Cluster, Vec<SocketAddr>) {
    start_cluster(Cluster::new(names), names, |_| {})
}

fn start_cluster(
    mut cluster: Cluster,
    names: &[&str],
    configure: fn(&mut FrontendSettings),
) -> (Cluster, Vec<SocketAddr>) {
    cluster.start_all();
    let listen = |name: &&str| {
        let (node, address) = (cluster.node(name), free_address());
        cluster.block_on(name, async {
            let mut settings = FrontendSettings::new(vec![ListenAddress::Tcp(address)]);
            configure(&mut settings);
            tokio::spawn(Frontend::bind(settings).expect("a port").run(node));
        });
        cluster.wait("the listener", |_| {
            Client::connect(address)
                .ok()?
                .request(&Request::ListTubeUsed)
                .ok()
        });
        cluster.wait("a heartbeat", |cluster| {
            cluster.node(name).data_plane().heartbeat()
        });
        address
    };
    let addresses = names.iter().map(listen).collect();
    (cluster, addresses)
}

/// Starts a proxy on the runtime of the node `a`.
fn start_proxy(
    cluster: &Cluster,
    connector: trellis_proxy::Connector,
    nodes: &[SocketAddr],
) -> (Proxy, SocketAddr) {
    let settings = ProxySettings {
        resume_timeout: WAIT_TIMEOUT,
        outage_timeout: WAIT_TIMEOUT,
        connections_max: 100,
    };
    let (proxy, address) = (Proxy::new(settings, connector), free_address());
    set_nodes(&proxy, nodes);
    let accepting = proxy.clone();
    cluster.block_on("a", async {
        let listener = Listener::bind(&ListenAddress::Tcp(address)).expect("a port");
        tokio::spawn(async move { tokio::join!(accepting.accept(listener), accepting.probe()) });
    });
    (proxy, address)
}

fn set_nodes(proxy: &Proxy, nodes: &[SocketAddr]) {
    let address = |&socket| NodeAddress {
        socket,
        tls_name: None,
    };
    proxy.set_nodes(nodes.iter().map(address).collect());
}

fn wait_for_connections(cluster: &Cluster, name: &str, count: u64) {
    cluster.wait("the connections", |cluster| {
        (cluster.node(name).data_plane().counters().connections == count).then_some(())
    });
}

fn total_jobs(cluster: &Cluster) -> Option<u64> {
    (cluster.node("a").data_plane()).with_machine(|machine| machine.server().total_jobs)
}
