//! Starts a node from an open data directory.
//!
//! [`boot`] checks the node's identity, opens the peer port, loads the state and replays the log.
//! It then returns, so the node can already report its status. In the background, the node
//! bootstraps or joins a cluster and completes the hello exchange. Only then does it run Raft and
//! start the data plane. See design 12 and 15.

use std::{net::SocketAddr, sync::Arc};

use trellis_cluster::{
    BootError, ClusterContext, Disk, Identity, IdentityChange, MemberSettings, MembershipService,
    PeerAdmission, create_context, load_admission, start_tasks,
};
use trellis_consensus::{
    ApplyObserver, Consensus, ConsensusSettings, GrpcTransport, StateStore, Transport,
    raft::{RaftLogStorage, TypeConfig},
};
use trellis_rpc::{
    GRPC_MESSAGE_BYTES_MAX, IdentityGuard, Incoming, Network,
    pb::{link_server::LinkServer, peer_server::PeerServer},
};

use crate::{
    DataPlane, DataPlaneParts, Environment, Groups, Node, NodeSettings,
    groups::{
        link::grpc::LinkService, probe::probe_other_groups, reachability::check_other_groups,
        rollout::run_rollout, warnings::ShardWarnings,
    },
    peer_calls::GrpcPeers,
    peer_service::{ANY_CLUSTER_METHODS, ANY_TARGET_METHODS, OPEN_METHODS, PeerService},
    tasks::clock::maintain_clock,
};

/// The storage and settings that a node starts with. Storage is passed as traits, so that tests can
/// keep it in memory.
pub struct BootParts<L> {
    /// The node's ID, name, cluster and epoch, as stored on disk.
    pub identity: Arc<dyn Identity>,
    /// The Raft log.
    pub log: L,
    /// The stored copy of the state machine.
    pub state: Arc<dyn StateStore>,
    /// The disk operations that maintenance needs.
    pub disk: Arc<dyn Disk>,
    /// The settings of the data plane.
    pub settings: NodeSettings,
    /// The settings of Raft.
    pub consensus: ConsensusSettings,
    /// The node's name and addresses, and how it finds its cluster.
    pub members: MemberSettings,
    /// The binary's version, which is shown to operators.
    pub version: String,
}

/// Starts a node. Returns once the state is loaded, the log is replayed and the peer port is open.
/// The node then bootstraps or joins its cluster in the background.
pub async fn boot<L>(parts: BootParts<L>) -> Result<Node, BootError>
where
    L: RaftLogStorage<TypeConfig>,
{
    boot_with(Environment::default(), parts).await
}

/// Like [`boot`], but with the network and wall clock of `environment`.
pub async fn boot_with<L>(environment: Environment, parts: BootParts<L>) -> Result<Node, BootError>
where
    L: RaftLogStorage<TypeConfig>,
{
    let BootParts {
        identity,
        log,
        state,
        disk,
        settings,
        consensus,
        members: membership,
        version,
    } = parts;
    let network = environment.network.clone();
    let context = create_context(
        identity.clone(),
        disk.clone(),
        &membership,
        version,
        network,
    )
    .await?;
    let incoming = open_peer_port(&*environment.network, membership.listen).await?;
    let wall_clock = environment.wall_clock.clone();
    let data_plane = DataPlane::with_wall_clock(wall_clock, context.id(), settings, state.bodies());
    data_plane.0.clock.set_checkpoint(disk.clock_checkpoint());
    let observer = Box::new(data_plane.apply_observer());
    let transport = (environment.wrap_transport)(raft_transport(&context));
    let consensus = build_consensus(&context, consensus, log, state, transport, observer).await?;
    load_admission(&context, &consensus.membership()).await?;
    consensus.set_clock_source({
        let data_plane = data_plane.clone();
        Arc::new(move || data_plane.clock_report())
    });
    consensus.inbound().report_idle_with({
        let data_plane = data_plane.clone();
        move || data_plane.is_idle()
    });
    let parts = DataPlaneParts {
        consensus: consensus.clone(),
        peers: Arc::new(GrpcPeers::new(
            context.peers.clone(),
            consensus.clone(),
            data_plane.0.sharding.client.clone(),
        )),
        next_epoch: Arc::new(move || Ok(identity.update(IdentityChange::NextEpoch)?.epoch)),
    };
    // The data plane increments the epoch on disk, so it must not start before the hello exchange
    // has succeeded. Otherwise a stale data directory could catch up with the epoch that its peers
    // remember just by being restarted (design 12.5).
    let to_start = data_plane.clone();
    let start_data_plane = move || to_start.start(parts);
    let groups = Groups::new(context.clone(), data_plane.clone());
    tokio::spawn(probe_other_groups(groups.clone()));
    tokio::spawn(check_other_groups(groups.clone()));
    tokio::spawn(maintain_clock(
        data_plane.0.clone(),
        consensus.clone(),
        context.clone(),
    ));
    let peer_server = serve_peers(groups.clone(), consensus.clone(), incoming);
    let shard_warnings = Arc::new(ShardWarnings::default());
    let rollout = run_rollout(context.clone(), shard_warnings.clone());
    let control = Arc::new(data_plane.clone());
    let cluster = start_tasks(
        context,
        consensus,
        control,
        peer_server,
        start_data_plane,
        rollout,
    );
    cluster.add_inspector(shard_warnings);
    Ok(Node::new(data_plane, cluster, groups))
}

/// Opens the peer port. This precedes the replay of the log, so that a port conflict is reported
/// early.
async fn open_peer_port(network: &dyn Network, address: SocketAddr) -> Result<Incoming, BootError> {
    let result = network.listen(address).await;
    result.map_err(|source| BootError::Listen { address, source })
}

fn raft_transport(context: &ClusterContext) -> Arc<dyn Transport> {
    Arc::new(GrpcTransport::new(context.peers.clone()))
}

/// Loads the state and replays the log. Raft does not run yet.
async fn build_consensus<L>(
    context: &ClusterContext,
    settings: ConsensusSettings,
    log: L,
    state: Arc<dyn StateStore>,
    transport: Arc<dyn Transport>,
    observer: Box<dyn ApplyObserver>,
) -> Result<Consensus, BootError>
where
    L: RaftLogStorage<TypeConfig>,
{
    let observer = context.observe_entries(observer);
    Ok(Consensus::build(settings, context.id(), log, state, transport, observer).await?)
}

/// Serves the gRPC services `Peer`, `Link` and `Raft` on the peer port.
async fn serve_peers(
    groups: Groups,
    consensus: Consensus,
    incoming: Incoming,
) -> Result<(), tonic::transport::Error> {
    let context = groups.context.clone();
    let is_retired = {
        let context = context.clone();
        move |node| context.is_retired(node)
    };
    let guard = IdentityGuard::new(
        context.peer_identity().clone(),
        ANY_TARGET_METHODS,
        ANY_CLUSTER_METHODS,
        is_retired,
    )
    .with_admission(Arc::new(PeerAdmission(context.clone())), OPEN_METHODS);
    let peer = PeerService {
        cluster: MembershipService::new(context),
        data_plane: groups.data_plane.clone(),
    };
    let link = LinkServer::new(LinkService(groups))
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let peer = PeerServer::new(peer)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    // The connection's window keeps its size, so that an unread stream does not block the others.
    trellis_rpc::server_builder()
        .initial_stream_window_size(u32::try_from(consensus.settings().window_bytes).ok())
        .layer(guard)
        .add_service(peer)
        .add_service(link)
        .add_service(consensus.service())
        .serve_with_incoming(incoming)
        .await
}
