//! Tests that a channel leaves an address that leads to the wrong node.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{net::TcpListener, time::Instant};
use tonic::{Code, service::Routes, transport::server::TcpIncoming};
use trellis_rpc::{
    ChannelKind, ClusterId, Identity, IdentityGuard, Incoming, Network, PeerStream, Peers,
    SharedIdentity, TcpNetwork, pb, server_builder,
};
use trellis_types::NodeId;

const NAME: &str = "two:1";
const EXPECTED: NodeId = NodeId(2);

/// A network in which every name leads to `address`.
#[derive(Default)]
struct OneName(Mutex<OneNameState>);

#[derive(Default)]
struct OneNameState {
    address: String,
    connects: u64,
    is_forgotten: bool,
}

impl Network for OneName {
    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<PeerStream>> {
        let mut state = self.0.lock();
        state.connects += 1;
        TcpNetwork::default().connect(&state.address)
    }

    fn forget_address(&self, _: &str) {
        self.0.lock().is_forgotten = true;
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Incoming>> {
        TcpNetwork::default().listen(address)
    }
}

fn identity(cluster: u128, node: u64) -> SharedIdentity {
    SharedIdentity::new(Identity {
        cluster: ClusterId(cluster),
        node: NodeId(node),
    })
}

/// Starts a node without services, so that a request that passes its guard is `UNIMPLEMENTED`.
async fn start_node(cluster: u128, node: u64) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let guard = IdentityGuard::new(identity(cluster, node), &[], &[], |_| false);
    let server = server_builder().layer(guard).add_routes(Routes::default());
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
    address
}

/// Makes streaming calls until `is_done` accepts the code of one.
async fn call_until(peers: &Peers, is_done: impl Fn(Code) -> bool) {
    let start = Instant::now();
    let client = peers.peer_client(EXPECTED, NAME, ChannelKind::Control);
    let mut client = client.expect("a valid address");
    loop {
        let result = client.lifeline(pb::LifelineRequest {}).await;
        let status = result.expect_err("no service");
        if is_done(status.code()) {
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(30), "{status}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_rejection_by_another_node_or_cluster_causes_a_paced_reconnect() {
    for (cluster, node) in [(1, 3), (7, 2), (0, 9)] {
        let (network, start) = (Arc::new(OneName::default()), Instant::now());
        let wrong = start_node(cluster, node).await;
        network.0.lock().address = wrong;
        let peers = Peers::with_network(identity(1, 1), network.clone());
        call_until(&peers, |_| network.0.lock().connects == 2).await;
        assert!(network.0.lock().is_forgotten);
        let right = start_node(1, 2).await;
        network.0.lock().address = right;
        call_until(&peers, |code| code == Code::Unimplemented).await;
        assert!(network.0.lock().connects <= 1 + start.elapsed().as_secs());
    }
}

#[tokio::test]
async fn only_a_reply_from_another_node_causes_a_reconnect() {
    let network = Arc::new(OneName::default());
    let right = start_node(1, 2).await;
    network.0.lock().address = right;
    let peers = Peers::with_network(identity(1, 1), network.clone());
    let channel = peers.channel(EXPECTED, NAME, ChannelKind::Control);
    let channel = channel.expect("a valid address");
    call_until(&peers, |_| true).await;
    channel.check_responder(EXPECTED);
    assert!(!network.0.lock().is_forgotten);
    channel.check_responder(NodeId(3));
    call_until(&peers, |_| network.0.lock().connects == 2).await;
}
