//! Tests of replication and snapshots over real gRPC connections on the loopback interface.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    net::{TcpListener, TcpSocket},
    sync::oneshot,
    task::JoinHandle,
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Code, Status, body::Body, codegen::http::Response};
use tower::util::MapResponseLayer;
use trellis_consensus::{
    ConsensusSettings, GrpcTransport, Member, Payload, ProposeError,
    testing::{MemoryLog, MemoryState},
};
use trellis_queue::LeaderCommand;
use trellis_rpc::{
    ClusterId, Identity, IdentityGuard, Peers, SharedIdentity, codec::encode_leader_command,
    server_builder,
};
use trellis_testkit::process::{Timers, free_port};
use trellis_types::{NodeId, Timestamp};

use crate::support::{Node, build_with, eventually, incarnation, put_batch};

/// Less than any real node has.
const WINDOW_BYTES: u32 = 128 * 1024;

struct GrpcNode {
    node: Node,
    member: Member,
    /// The number of requests that were rejected because they were meant for another node.
    rejections: Arc<AtomicUsize>,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
}

async fn serve(id: u64) -> GrpcNode {
    // The port is chosen in advance, because some tests restart a node at the same address.
    let address = format!("127.0.0.1:{}", free_port().expect("a port"));
    serve_at(&address, id, MemoryLog::new(), MemoryState::new()).await
}

/// Binds with `SO_REUSEADDR`, so that a restarted node can reuse its port at once.
fn listen(address: &str) -> TcpListener {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("an option");
    let address = address.parse().expect("an address");
    socket.bind(address).expect("a free port");
    socket.listen(64).expect("a listener")
}

async fn serve_at(address: &str, id: u64, log: MemoryLog, state: MemoryState) -> GrpcNode {
    let listener = listen(address);
    let address = address.to_owned();
    let identity = SharedIdentity::new(Identity {
        cluster: ClusterId(77),
        node: NodeId(id),
    });
    let transport = Arc::new(GrpcTransport::new(Peers::new(identity.clone())));
    // Sockets need the real clock, so long election timeouts prevent spurious elections. These
    // tests stop only followers, so they never wait for a failover.
    let settings = ConsensusSettings {
        election_min: Timers::TOLERANT_ELECTION.0,
        election_max: Timers::TOLERANT_ELECTION.1,
        window_bytes: WINDOW_BYTES as usize,
        ..ConsensusSettings::default()
    };
    let node = build_with(settings, id, log, state, transport).await;
    let rejections = Arc::new(AtomicUsize::new(0));
    let counter = rejections.clone();
    let count_rejections = MapResponseLayer::new(move |response: Response<Body>| {
        let status = Status::from_header_map(response.headers());
        if status.is_some_and(|status| status.code() == Code::NotFound) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        response
    });
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = server_builder()
        .initial_stream_window_size(WINDOW_BYTES)
        .layer(count_rejections)
        .layer(IdentityGuard::new(identity, &[], &[], |_| false))
        .add_service(node.consensus.service())
        .serve_with_incoming_shutdown(TcpListenerStream::new(listener), async {
            let _ = stopped.await;
        });
    let server = tokio::spawn(async move {
        serving.await.expect("the server runs");
    });
    node.consensus.run();
    let member = Member {
        id: NodeId(id),
        name: format!("trellis-{id}"),
        address,
    };
    GrpcNode {
        node,
        member,
        rejections,
        stop,
        server,
    }
}

async fn propose(nodes: &BTreeMap<u64, GrpcNode>, payload: Payload) -> u64 {
    loop {
        let (node, term) = eventually("leader", || {
            let leading = nodes.values().find_map(|grpc_node| {
                let term = grpc_node.node.consensus.role().borrow().leader_term()?;
                Some((&grpc_node.node, term))
            });
            leading.ok_or_else(|| {
                let roles = nodes
                    .values()
                    .map(|grpc_node| *grpc_node.node.consensus.role().borrow());
                format!("{:?}", roles.collect::<Vec<_>>())
            })
        })
        .await;
        let proposal = node
            .consensus
            .propose(term, payload.clone())
            .await
            .expect("raft runs");
        match proposal.await {
            Ok(index) => return index,
            Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown) => {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

async fn wait_for_agreement(nodes: &BTreeMap<u64, GrpcNode>, index: u64) {
    eventually("agreement", || {
        let states: Vec<_> = nodes
            .values()
            .map(|grpc_node| (grpc_node.node.applied(), grpc_node.node.digest()))
            .collect();
        let agreed = states
            .iter()
            .all(|(applied, digest)| *applied >= index && *digest == states[0].1);
        if agreed {
            Ok(())
        } else {
            Err(format!("(applied, digest): {states:?}"))
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_over_grpc_agree_and_a_fourth_gets_a_snapshot() {
    let mut nodes = start_three_nodes().await;
    let mut index = 0;
    for seq in 1..=100 {
        index = propose(&nodes, put_batch(seq, 100, &[b'x'; 200])).await;
    }
    wait_for_agreement(&nodes, index).await;
    let ready = nodes[&1]
        .node
        .consensus
        .with_machine(|machine| machine.server().ready);
    assert_eq!(ready, 10_000);

    // The state is now large enough for a snapshot of several chunks.
    let leader = nodes
        .values()
        .find(|grpc_node| {
            grpc_node
                .node
                .consensus
                .role()
                .borrow()
                .leader_term()
                .is_some()
        })
        .expect("there is a leader");
    let consensus = leader.node.consensus.clone();
    consensus.trigger_snapshot().await;
    let snapshot = eventually("snapshot", || {
        consensus
            .metrics()
            .snapshot
            .ok_or_else(|| format!("{:?}", consensus.metrics()))
    })
    .await;
    consensus.purge(snapshot.index).await;
    eventually("purge", || match leader.node.log.index_range() {
        Some((first, _)) if first <= snapshot.index => Err(format!("log from {first}")),
        _ => Ok(()),
    })
    .await;
    nodes.insert(4, serve(4).await);
    consensus
        .add_learner(nodes[&4].member.clone())
        .await
        .expect("the learner is added");
    let index = propose(&nodes, put_batch(101, 1, b"late")).await;
    wait_for_agreement(&nodes, index).await;
    assert!(
        nodes[&4]
            .node
            .observer
            .0
            .lock()
            .replacements
            .contains(&Some(snapshot))
    );

    for (_, grpc_node) in nodes {
        stop(grpc_node).await;
    }
}

async fn stop(grpc_node: GrpcNode) {
    grpc_node.node.consensus.shutdown().await;
    let _ = grpc_node.stop.send(());
    grpc_node.server.abort();
    let _ = grpc_node.server.await;
}

async fn start_three_nodes() -> BTreeMap<u64, GrpcNode> {
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        nodes.insert(id, serve(id).await);
    }
    let members = nodes
        .values()
        .map(|grpc_node| grpc_node.member.clone())
        .collect();
    nodes[&1]
        .node
        .consensus
        .initialize(members)
        .await
        .expect("an empty log");
    let open = encode_leader_command(&LeaderCommand::OpenIncarnation(incarnation()));
    propose(
        &nodes,
        Payload {
            timestamp: Timestamp(1),
            leader_commands: vec![open],
            batches: vec![],
        },
    )
    .await;
    nodes
}

fn any_follower(nodes: &BTreeMap<u64, GrpcNode>) -> u64 {
    let is_follower = |grpc_node: &&GrpcNode| {
        grpc_node
            .node
            .consensus
            .role()
            .borrow()
            .leader_term()
            .is_none()
    };
    let follower = nodes.values().find(is_follower).expect("a follower");
    follower.member.id.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_larger_than_the_window_are_replicated() {
    static BODY: [u8; 8 * WINDOW_BYTES as usize] = [0; 8 * WINDOW_BYTES as usize];
    let nodes = start_three_nodes().await;
    let mut index = 0;
    for seq in 1..=4 {
        index = propose(&nodes, put_batch(seq, 1, &BODY)).await;
    }
    wait_for_agreement(&nodes, index).await;
    for (_, grpc_node) in nodes {
        stop(grpc_node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_follower_catches_up() {
    let mut nodes = start_three_nodes().await;
    let id = any_follower(&nodes);
    let follower = nodes.remove(&id).expect("the node exists");
    let (log, state) = (follower.node.log.crash(), follower.node.state.crash());
    let address = follower.member.address.clone();
    stop(follower).await;
    let mut index = 0;
    for seq in 1..=20 {
        index = propose(&nodes, put_batch(seq, 10, b"meanwhile")).await;
    }
    nodes.insert(id, serve_at(&address, id, log, state).await);
    wait_for_agreement(&nodes, index).await;
    for (_, grpc_node) in nodes {
        stop(grpc_node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_at_a_dead_nodes_address_rejects_its_messages() {
    let mut nodes = start_three_nodes().await;
    let id = any_follower(&nodes);
    let dead = nodes.remove(&id).expect("the node exists");
    let address = dead.member.address.clone();
    stop(dead).await;
    let replacement = serve_at(&address, 9, MemoryLog::new(), MemoryState::new()).await;
    for seq in 1..=20 {
        propose(&nodes, put_batch(seq, 1, b"not for you")).await;
    }
    eventually("a rejection", || {
        match replacement.rejections.load(Ordering::Relaxed) {
            0 => Err("no request was rejected".into()),
            _ => Ok(()),
        }
    })
    .await;
    assert_eq!(replacement.node.log.index_range(), None);
    assert_eq!(replacement.node.consensus.metrics().term, 0);
    stop(replacement).await;
    for (_, grpc_node) in nodes {
        stop(grpc_node).await;
    }
}
