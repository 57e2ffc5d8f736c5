//! Tests of what a caller that is not admitted can do on the peer port.

use std::{collections::BTreeSet, fs, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::{
    runtime::Runtime,
    time::{Instant, sleep},
};
use tonic::{Request, client::Grpc};
use tonic_prost::ProstCodec;
use trellis_cluster::{DiskThreshold, Identity as _, IdentityChange, MemberSettings};
use trellis_consensus::ConsensusSettings;
use trellis_harness::{Timers, WAIT_TIMEOUT, nodes::Cluster};
use trellis_node::{BootParts, Environment, Node, NodeSettings, boot_with};
use trellis_rpc::{
    ChannelKind, Identity, Incoming, KnownPeer, Network, NodeSecret, PeerChannel, PeerStream,
    Peers, SharedIdentity, TcpNetwork, is_not_admitted,
    pb::{self, link_client::LinkClient, peer_client::PeerClient},
};
use trellis_types::limits;

/// Listens only on loopback, although the node believes that its peer port is open to the network.
/// It resolves no names.
#[derive(Default)]
struct Loopback {
    tcp: TcpNetwork,
    /// The addresses whose cached IP addresses were dropped.
    forgotten: Mutex<Vec<String>>,
}

impl Network for Loopback {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<PeerStream>> {
        if address.parse::<SocketAddr>().is_err() {
            return Box::pin(async { Err(io::Error::from(io::ErrorKind::NotFound)) });
        }
        self.tcp.connect(address)
    }

    fn forget_address(&self, address: &str) {
        self.forgotten.lock().push(address.to_owned());
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Incoming>> {
        let loopback = SocketAddr::from(([127, 0, 0, 1], address.port()));
        self.tcp.listen(loopback)
    }
}

/// Starts a node that enforces admission, with the address and the storage of the host `name`.
async fn start(hosts: &Cluster, name: &str, join: &[&str]) -> Node {
    start_with(hosts, name, Arc::default(), |settings| {
        settings.join = join.iter().map(|via| hosts.address(via)).collect();
    })
    .await
}

async fn start_with(
    hosts: &Cluster,
    name: &str,
    network: Arc<Loopback>,
    configure: impl FnOnce(&mut MemberSettings),
) -> Node {
    let dir = hosts.dir(name);
    let address = hosts.address(name);
    let port = address.parse::<SocketAddr>().expect("an address").port();
    let mut parts = BootParts {
        identity: dir.identity.clone(),
        log: dir.log.clone(),
        state: dir.state.clone(),
        disk: dir.disk.clone(),
        settings: NodeSettings::default(),
        consensus: ConsensusSettings::default(),
        members: MemberSettings {
            name: name.to_owned(),
            listen: SocketAddr::from(([0, 0, 0, 0], port)),
            address,
            initial_members: Vec::new(),
            join: Vec::new(),
            rejoin: false,
            disk_threshold: DiskThreshold::default(),
            jobs_max: limits::JOBS_MAX_DEFAULT,
            default_messages_max: 0,
            slow_node_delay: Duration::ZERO,
            scrub_period: Duration::ZERO,
        },
        version: hosts.version.to_owned(),
    };
    configure(&mut parts.members);
    let environment = Environment {
        network,
        ..Environment::default()
    };
    let node = boot_with(environment, parts).await;
    node.unwrap_or_else(|error| panic!("{name} does not start: {error}"))
}

/// Waits until `holds` does, and prints the status of `node` if it never does.
async fn wait_until(node: &Node, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "{:#?}", node.cluster().status());
        sleep(Duration::from_millis(20)).await;
    }
}

async fn wait_ready(node: &Node) {
    wait_until(node, async || node.cluster().health().ready).await;
}

/// Starts `n1`, and adds `n2`, which must wait for the operator.
async fn two_members(hosts: &Cluster) -> [Node; 2] {
    let first = start(hosts, "n1", &[]).await;
    wait_ready(&first).await;
    let second = start(hosts, "n2", &["n1"]).await;
    let address = hosts.address("n2");
    let step = format!("`trellis member add {address}`");
    wait_until(&second, async || {
        let reason = second.cluster().status().waits_for;
        reason.is_some_and(|reason| reason.contains(&step))
    })
    .await;
    assert_eq!(first.cluster().status().members.len(), 1);
    wait_until(&first, async || {
        first.cluster().add_member(&address).await.is_ok()
    })
    .await;
    wait_ready(&second).await;
    [first, second]
}

/// Returns a channel to the node `to`, whose requests carry the IDs of `from`, and `secret`.
fn channel(hosts: &Cluster, from: &str, to: &str, secret: Option<NodeSecret>) -> PeerChannel {
    let sender = hosts.dir(from).identity.get();
    let mut identity = SharedIdentity::new(Identity {
        cluster: sender.cluster.expect("a bound node"),
        node: sender.node,
    });
    if let Some(secret) = secret {
        identity = identity.with_secret(secret);
    }
    let receiver = hosts.dir(to).identity.get().node;
    let channel = Peers::new(identity).channel(receiver, &hosts.address(to), ChannelKind::Control);
    channel.expect("an address")
}

/// Returns every method in `proto/`, as `Service/Method`.
fn methods() -> Vec<String> {
    let mut methods = Vec::new();
    for entry in fs::read_dir("../../proto/trellis").expect("the directory") {
        let text = fs::read_to_string(entry.expect("a file").path()).expect("text");
        let mut service = "";
        for line in text.lines() {
            let mut words = line.trim_start().split([' ', '(']);
            match (words.next(), words.next()) {
                (Some("service"), Some(name)) => service = name,
                (Some("rpc"), Some(name)) => methods.push(format!("{service}/{name}")),
                _ => {}
            }
        }
    }
    methods
}

/// Sends one empty message, which is valid for every method. Returns whether the call was refused
/// for lack of admission.
async fn is_refused(channel: PeerChannel, method: &str) -> bool {
    let path = format!("/trellis.v1.{method}").parse().expect("a path");
    let codec = ProstCodec::<(), ()>::default();
    let mut client = Grpc::new(channel);
    let result = client.server_streaming(Request::new(()), path, codec).await;
    result.is_err_and(|status| is_not_admitted(&status))
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_open_methods_answer_without_a_members_secret() {
    let hosts = Cluster::new(&["n1", "n2"]);
    let _nodes = two_members(&hosts).await;
    let methods = methods();
    assert!(methods.iter().any(|method| method == "Raft/Append"));
    for (from, to) in [("n1", "n2"), ("n2", "n1")] {
        for secret in [None, Some(NodeSecret([7; 32]))] {
            let channel = channel(&hosts, from, to, secret);
            let calls = methods
                .iter()
                .map(|method| is_refused(channel.clone(), method));
            let mut answering = BTreeSet::new();
            for (method, is_refused) in methods.iter().zip(join_all(calls).await) {
                if !is_refused {
                    answering.insert(method.as_str());
                }
            }
            let open = BTreeSet::from(["Link/Adopt", "Peer/Hello", "Peer/Invite"]);
            assert_eq!(answering, open, "from {from}, with {secret:?}");
        }
        let secret = hosts.dir(from).identity.get().secret;
        assert!(!is_refused(channel(&hosts, from, to, secret), "Link/Probe").await);
    }
}

/// They need the fingerprints if they are restarted with settings that enforce admission.
#[test]
fn nodes_that_admit_everyone_still_store_their_members() {
    let mut hosts = Cluster::new(&["n1", "n2"]);
    hosts.start_all();
    hosts.wait("n1 has stored the fingerprint of n2", |hosts| {
        let fingerprint = hosts.dir("n2").identity.get().secret?.fingerprint();
        let known = hosts.dir("n1").identity.get().known_peers;
        (known.first()?.fingerprint? == fingerprint).then_some(())
    });
}

/// Returns the stopped members `n1` and `n2`, which have stored no secret. Both have new addresses.
fn moved_members_without_secrets() -> Cluster {
    let mut hosts = Cluster::with_timers(&["n1"], Timers::Production);
    hosts.add_joining_host("n2", &["n1"]);
    hosts.start_all();
    hosts.wait_ready(&["n1", "n2"]);
    hosts.kill_all();
    for name in ["n1", "n2"] {
        let identity = hosts.dir(name).identity.copy_as_of_0_8();
        hosts.restore_identity(name, identity);
        hosts.move_listener(name);
        hosts.advertise_listener(name);
    }
    hosts
}

/// `n1` lists no other node, so it learns the address of `n2` only by admitting it.
#[test]
fn members_without_stored_secrets_find_each_other_at_new_addresses() {
    let mut hosts = moved_members_without_secrets();
    // The first start stores a secret, and the second must still admit the member.
    Runtime::new().expect("a runtime").block_on(async {
        let _first = start(&hosts, "n1", &[]).await;
        assert!(hosts.dir("n1").identity.get().secret.is_some());
        assert!(is_refused(channel(&hosts, "n2", "n1", None), "Link/Probe").await);
    });
    let (log, state) = hosts.copy_storage("n1");
    hosts.restore_storage("n1", log, state);

    Runtime::new().expect("a runtime").block_on(async {
        let first = start(&hosts, "n1", &[]).await;
        let second = start(&hosts, "n2", &["n1"]).await;
        wait_ready(&first).await;
        wait_ready(&second).await;
        for (from, to) in [("n1", "n2"), ("n2", "n1")] {
            let impostor = channel(&hosts, from, to, Some(NodeSecret([7; 32])));
            wait_until(&first, async || {
                is_refused(impostor.clone(), "Link/Probe").await
            })
            .await;
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_peer_without_a_fingerprint_is_not_admitted_unless_it_is_a_member() {
    let hosts = Cluster::new(&["n1", "other"]);
    let peer = KnownPeer {
        node: hosts.dir("other").identity.get().node,
        fingerprint: None,
        address: "other.peers:1".to_owned(),
        is_named: true,
    };
    let admission = IdentityChange::Admission(NodeSecret([1; 32]), vec![peer]);
    let identity = &hosts.dir("n1").identity;
    identity.update(admission).expect("a stored identity");

    let _first = start(&hosts, "n1", &[]).await;
    assert_eq!(identity.get().known_peers, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_open_methods_change_nothing_without_a_members_secret() {
    let hosts = Cluster::new(&["n1", "n2", "waiting", "absent"]);
    let [first, _second] = two_members(&hosts).await;
    let _waiting = start(&hosts, "waiting", &["absent"]).await;
    let stored = hosts.dir("n1").identity.get();
    let cluster = stored.cluster.expect("a cluster").0.to_be_bytes().to_vec();

    // A duplicate that has served for longer would stop the node.
    let mut peer = PeerClient::new(channel(&hosts, "n1", "n1", None));
    for _ in 0..3 {
        let hello = pb::HelloRequest {
            from: stored.node.0,
            cluster: Some(cluster.clone().into()),
            address: hosts.address("absent"),
            boot_id: 7,
            serving_ms: u64::from(u32::MAX),
            ..pb::HelloRequest::default()
        };
        peer.hello(hello).await.expect("a reply");
    }
    assert_eq!(first.cluster().status().stage, "running");

    let adopt = pb::AdoptRequest {
        table: Some(pb::RoutingTable::default()),
        ..pb::AdoptRequest::default()
    };
    let mut link = LinkClient::new(channel(&hosts, "n2", "n1", None));
    let refusal = link.adopt(adopt).await.expect_err("a refusal");
    assert!(is_not_admitted(&refusal), "{refusal}");

    let invitation = pb::InviteRequest {
        cluster: cluster.into(),
        via: vec![hosts.address("n1")],
    };
    let mut peer = PeerClient::new(channel(&hosts, "n1", "waiting", None));
    let refusal = peer.invite(invitation).await.expect_err("a refusal");
    assert!(is_not_admitted(&refusal), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_that_lists_no_other_is_invited_only_after_member_trust() {
    let hosts = Cluster::new(&["n1", "empty"]);
    let first = start(&hosts, "n1", &[]).await;
    wait_ready(&first).await;
    let (first_address, address) = (hosts.address("n1"), hosts.address("empty"));

    // This hello, which anyone can send, keeps the node from forming a cluster of its own.
    let hello = pb::HelloRequest {
        cluster: Some(vec![7_u8; 16].into()),
        expected_member: Some(pb::Member {
            id: 7,
            name: "empty".to_owned(),
            address: address.clone(),
        }),
        ..pb::HelloRequest::default()
    };
    let mut peer = PeerClient::new(channel(&hosts, "n1", "empty", None));
    let greeted = wait_until(&first, async || peer.hello(hello.clone()).await.is_ok());
    let (empty, ()) = tokio::join!(start(&hosts, "empty", &[]), greeted);

    let refusal = first.cluster().add_member(&address).await;
    let reason = refusal.expect_err("a refusal").reason;
    let step = format!("`trellis member trust {first_address}`");
    assert!(reason.contains(&step), "{reason}");

    let trusted = empty.cluster().trust(&first_address).await;
    trusted.expect("a node responds");
    let invited = first.cluster().add_member(&address).await;
    invited.expect("an invitation");
    wait_until(&empty, async || first.cluster().status().members.len() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_add_refuses_a_node_that_does_not_respond_at_the_address_that_it_advertises() {
    let hosts = Cluster::new(&["n1", "n2", "n3", "dead"]);
    let first = start(&hosts, "n1", &[]).await;
    wait_ready(&first).await;
    for (name, owner, finding) in [("n2", "dead", "no node"), ("n3", "n1", "another node, n1")] {
        let advertised = hosts.address(owner);
        let joining = start_with(&hosts, name, Arc::default(), |settings| {
            settings.address.clone_from(&advertised);
            settings.join = vec![hosts.address("n1")];
        })
        .await;
        wait_until(&joining, async || {
            let reason = joining.cluster().status().waits_for;
            reason.is_some_and(|reason| reason.contains("has not admitted this node"))
        })
        .await;

        let refusal = first.cluster().add_member(&hosts.address(name)).await;
        let reason = refusal.expect_err("a refusal").reason;
        let cause = format!("{name} advertises the address {advertised}, where {finding}");
        assert!(reason.starts_with(&cause), "{reason}");
        assert!(reason.contains("initial_members"), "{reason}");
        assert_eq!(first.cluster().status().members.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_is_no_member_is_resolved_afresh_when_an_unknown_node_calls() {
    let hosts = Cluster::new(&["q-0"]);
    let network = Arc::new(Loopback::default());
    let pod = start_with(&hosts, "q-0", network.clone(), |settings| {
        settings.address = "q-0.peers:1".to_owned();
        settings.rejoin = true;
    })
    .await;
    wait_ready(&pod).await;
    let is_resolved = || {
        let forgotten = network.forgotten.lock();
        forgotten.iter().any(|address| address == "q-3.peers:1")
    };
    assert!(!is_resolved());

    assert!(is_refused(channel(&hosts, "q-0", "q-0", None), "Link/Probe").await);
    wait_until(&pod, async || is_resolved()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_becomes_a_shard_only_after_member_trust() {
    let hosts = Cluster::new(&["home", "far"]);
    let home = start(&hosts, "home", &[]).await;
    let far = start(&hosts, "far", &[]).await;
    wait_ready(&home).await;
    wait_ready(&far).await;
    let home_address = hosts.address("home");
    let far_address = hosts.address("far");

    let step = format!("`trellis member trust {home_address}`");
    wait_until(&home, async || {
        let result = home.groups().add_group(&far_address).await;
        result.expect_err("a refusal").reason.contains(&step)
    })
    .await;
    assert!(home.groups().routing().is_none() && far.groups().routing().is_none());

    let trusted = far.cluster().trust(&home_address).await;
    trusted.expect("a node responds");
    let added = home.groups().add_group(&far_address).await;
    added.expect("a second shard");
    wait_until(&far, async || far.groups().routing().is_some()).await;
}
