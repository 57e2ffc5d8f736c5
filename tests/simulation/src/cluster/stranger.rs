//! A machine that can reach every peer port, and uses all that it can read there to get in.
//!
//! It runs among the clients during the faults. If a node grants it anything, it panics, which the
//! world reports as a violation.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::time::{sleep, timeout};
use trellis_cluster::Identity as _;
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::{
    BootId, ChannelKind, ClusterId, Identity, NodeSecret, PeerChannel, Peers, SharedIdentity,
    is_not_admitted,
    pb::{self, link_client::LinkClient, peer_client::PeerClient, raft_client::RaftClient},
};
use trellis_types::NodeId;

use super::{
    host::address,
    net::{CLIENT_HOST, CLIENT_HOST_NAME, Net},
    peer_network::SimNetwork,
    recovery::RECOVERY_TIMEOUT_MS,
    world::World,
};

/// The pause between two attempts. Each one makes a node search, which must not hide that it would
/// not have done so by itself.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(3);

/// A node may be frozen or cut off for longer than this.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts the stranger, and returns the number of its calls that were refused so far. It first
/// waits until the nodes have found each other's fingerprints, which old data lacks.
pub(super) fn start(world: &mut World, seed: u64) -> Arc<AtomicU64> {
    let is_closed = world.run_until(RECOVERY_TIMEOUT_MS, |world| {
        world.hosts.iter().all(|host| {
            let stored = host.dir.identity.get();
            let mut peers = stored.known_peers.iter();
            stored.secret.is_some() && peers.all(|peer| peer.fingerprint.is_some())
        })
    });
    if !is_closed {
        world.abort("a node has not found the fingerprint of a member");
    }
    let refusals = Arc::new(AtomicU64::new(0));
    let mut stranger = Stranger {
        net: world.net.clone(),
        random: StdRng::seed_from_u64(seed ^ 0x7374_7261_6e67_6572),
        refusals: refusals.clone(),
    };
    let names = world.clients.nodes.clone();
    world.spawn_client(async move {
        for name in names.iter().cycle() {
            let _ = timeout(ATTEMPT_TIMEOUT, stranger.attempt(&address(name))).await;
            sleep(ATTEMPT_INTERVAL).await;
        }
    });
    refusals
}

struct Stranger {
    net: Net,
    random: StdRng,
    refusals: Arc<AtomicU64>,
}

impl Stranger {
    fn channel(&self, identity: SharedIdentity, to: NodeId, target: &str) -> PeerChannel {
        let network = Arc::new(SimNetwork::new(self.net.clone(), CLIENT_HOST));
        let peers = Peers::with_network(identity, network);
        let channel = peers.channel(to, target, ChannelKind::Control);
        channel.expect("a valid address")
    }

    /// Reads the IDs at `target`, and poses as a member. Returns `None` if there is none.
    async fn attempt(&mut self, target: &str) -> Option<()> {
        let own_address = address(CLIENT_HOST_NAME);
        let anonymous = SharedIdentity::new(Identity {
            cluster: ClusterId::NONE,
            node: NodeId::default(),
        });
        let mut peer = PeerClient::new(self.channel(anonymous, NodeId::default(), target));
        let response = peer.hello(pb::HelloRequest::default()).await;
        let reply = response.ok()?.into_inner();
        let members = reply.membership?.members;
        assert!(
            members.iter().all(|member| member.address != own_address),
            "the stranger's address is in the membership of {target}"
        );
        let victim = members.choose(&mut self.random)?.clone();
        let cluster = reply.cluster?;
        let identity = Identity {
            cluster: ClusterId(u128::from_be_bytes(cluster[..].try_into().ok()?)),
            node: NodeId(victim.id),
        };
        let mut identity = SharedIdentity::with_boot_id(identity, BootId(7));
        // The fingerprint is public, so it must be useless as a secret.
        if self.random.random_bool(0.5) {
            identity = identity.with_secret(NodeSecret(reply.fingerprint[..].try_into().ok()?));
        }
        let channel = self.channel(identity, NodeId(reply.from), target);
        let mut peer = PeerClient::new(channel.clone());

        // From a member, this would announce a new address, or stop a duplicate.
        let hello = pb::HelloRequest {
            from: victim.id,
            name: victim.name.clone(),
            cluster: Some(cluster.clone()),
            address: own_address.clone(),
            boot_id: 7,
            serving_ms: u64::from(u32::MAX),
            ..pb::HelloRequest::default()
        };
        peer.hello(hello).await.ok()?;

        let call = self.random.random_range(0..5);
        let error = match call {
            0 => {
                let member = pb::Member {
                    id: 0xBAD,
                    name: "stranger".to_owned(),
                    address: own_address,
                };
                let request = pb::JoinRequest {
                    cluster,
                    member: Some(member),
                    level: FEATURE_LEVEL,
                    hops_left: 1,
                };
                peer.join(request).await.err()
            }
            1 => {
                let removal = pb::change_request::Removal {
                    member: victim.name,
                    force: true,
                };
                let request = pb::ChangeRequest {
                    change: Some(pb::change_request::Change::Remove(removal)),
                    hops_left: 1,
                };
                peer.change(request).await.err()
            }
            2 => peer.census(pb::CensusRequest::default()).await.err(),
            3 => {
                let mut link = LinkClient::new(channel);
                link.pass(pb::ForwardedRequest::default()).await.err()
            }
            _ => {
                let mut raft = RaftClient::new(channel);
                raft.pre_vote(pb::VoteRequest::default()).await.err()
            }
        };
        let Some(status) = error else {
            panic!("{target} has answered call {call} of the stranger");
        };
        if is_not_admitted(&status) {
            self.refusals.fetch_add(1, Ordering::Relaxed);
        }
        Some(())
    }
}
