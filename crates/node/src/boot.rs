//! Starts a node from an open data directory.
//!
//! [`boot`] checks the node's identity, opens the peer port, loads the state and replays the log. It then returns, so
//! the node can already report its status. In the background, the node bootstraps or joins a cluster and completes the
//! hello exchange. Only then does it run Raft and start the data plane. See design 12 and 15.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64},
    },
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tracing::{error, info};
use trellis_consensus::{
    ApplyObserver, BuildError, Consensus, ConsensusSettings, GrpcTransport, StateStore, Transport,
    blocking, raft::RaftLogStorage, raft::TypeConfig,
};
use trellis_rpc::{
    BootId, ClusterId, GRPC_MESSAGE_BYTES_MAX, Identity as PeerIdentity, IdentityGuard, Incoming,
    Network, Peers, SharedIdentity,
    pb::{link_server::LinkServer, peer_server::PeerServer},
};

use crate::{
    ClusterHandle, DataPlane, DataPlaneParts, Environment, GrpcPeers, Node, NodeSettings,
    groups::{Forwarding, LinkService, probe_other_groups, run_rollout},
    membership::{
        self, BootstrapConfig, ClusterContext, DataPlaneControl, Disk, Identity, MemberSettings,
        MemberSettingsError, Stage,
    },
    peer_service::{ANY_CLUSTER_METHODS, ANY_TARGET_METHODS, PeerService},
    upkeep::{self, EntryObserver, MemberTable},
};

/// The storage and settings that a node starts with. Storage is passed as traits, so that tests can keep it in memory.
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

/// The reason why a node cannot start. The messages are written for the operator.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The membership settings are invalid.
    #[error(transparent)]
    Members(#[from] MemberSettingsError),
    /// The data directory belongs to a node with a different name.
    #[error(
        "name is {configured:?}, but the data directory belongs to node {stored:?}; correct the name, or use another \
         directory"
    )]
    NameMismatch {
        /// The name in the configuration.
        configured: String,
        /// The name in the data directory.
        stored: String,
    },
    /// The node's name cannot be written to the data directory.
    #[error("cannot write to the data directory: {0}")]
    Identity(#[source] io::Error),
    /// The peer port cannot be opened.
    #[error("cannot listen on {address}: {source} (peer_listen)")]
    Listen {
        /// The configured `peer_listen` address.
        address: SocketAddr,
        /// The error from opening the listener.
        #[source]
        source: io::Error,
    },
    /// The log or the state cannot be loaded.
    #[error(transparent)]
    Consensus(#[from] BuildError),
}

/// Starts a node. Returns once the state is loaded, the log is replayed and the peer port is open. The node then
/// bootstraps or joins its cluster in the background.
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
    let context = create_context(identity.clone(), disk, &membership, version, network).await?;
    let incoming = open_peer_port(&*environment.network, membership.listen).await?;
    let wall_clock = environment.wall_clock.clone();
    let data_plane = DataPlane::with_wall_clock(wall_clock, context.id(), settings, state.bodies());
    let observer = Box::new(data_plane.apply_observer());
    let transport = (environment.wrap_transport)(raft_transport(&context));
    let consensus = build_consensus(&context, consensus, log, state, transport, observer).await?;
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
        peers: Arc::new(GrpcPeers::new(context.peers.clone(), consensus.clone())),
        next_epoch: Arc::new(move || identity.next_epoch()),
    };
    // The data plane increments the epoch on disk, so it must not start before the hello exchange has succeeded.
    // Otherwise a stale data directory could catch up with the epoch that its peers remember just by being restarted
    // (design 12.5).
    let to_start = data_plane.clone();
    let start_data_plane = move || to_start.start(parts);
    tokio::spawn(probe_other_groups(context.clone(), data_plane.clone()));
    let membership = start_tasks(
        context,
        consensus,
        Arc::new(data_plane.clone()),
        incoming,
        start_data_plane,
    );
    Ok(Node::new(data_plane, membership))
}

/// Checks the settings against the data directory, and creates the state that the membership tasks share.
pub(crate) async fn create_context(
    identity: Arc<dyn Identity>,
    disk: Arc<dyn Disk>,
    settings: &MemberSettings,
    version: String,
    network: Arc<dyn Network>,
) -> Result<Arc<ClusterContext>, BootError> {
    settings.validate()?;
    let cluster = identity.cluster().unwrap_or(ClusterId::NONE);
    let (configured, stored) = (settings.name.clone(), identity.name());
    if stored.is_empty() {
        let (identity, name) = (identity.clone(), configured.clone());
        blocking(move || identity.set_name(&name))
            .await
            .map_err(BootError::Identity)?;
    } else if stored != configured {
        return Err(BootError::NameMismatch { configured, stored });
    }
    let node = identity.node();
    let cluster_text = membership::format_cluster_id(identity.cluster());
    info!(%node, name = settings.name, cluster = cluster_text, "node");
    let quarantined = disk.quarantine_reason();
    if let Some(reason) = &quarantined {
        error!(
            why = reason,
            "this node is quarantined: it cannot serve clients or become leader until `trellis rebuild` has \
             replaced its state (docs/errors/quarantined.md)"
        );
    }
    let now = crate::now();
    let peer_identity = PeerIdentity { cluster, node };
    let boot_id = BootId(rand::random_range(1..=u64::MAX));
    Ok(Arc::new(ClusterContext {
        claims_id: AtomicBool::new(false),
        participating_since: OnceLock::new(),
        duplicate_tracker: Mutex::default(),
        verifying: Mutex::default(),
        peers: Peers::with_network(
            SharedIdentity::with_boot_id(peer_identity, boot_id),
            network,
        ),
        bootstrap: BootstrapConfig {
            id: node,
            name: settings.name.clone(),
            initial_members: settings.initial_members.clone(),
            join: settings.join.clone(),
        },
        address: settings.address.clone(),
        version,
        identity,
        consensus: OnceLock::new(),
        data_plane: OnceLock::new(),
        disk,
        disk_threshold: settings.disk_threshold,
        jobs_max: settings.jobs_max,
        member_table: MemberTable::default(),
        applied_info: Arc::default(),
        digest_mismatches: AtomicU64::new(0),
        divergence: Mutex::default(),
        quarantine_reason: quarantined.map_or_else(OnceLock::new, OnceLock::from),
        unresolved_divergence: Mutex::new(None),
        expected_elsewhere: OnceLock::new(),
        replaced_by: OnceLock::new(),
        fork_warning: Mutex::new(None),
        bind_lock: tokio::sync::Mutex::new(()),
        bound_or_invited: Notify::new(),
        invited_via: Mutex::new(Vec::new()),
        stage: watch::Sender::new(Stage::Bootstrapping("starting".to_owned())),
        draining: watch::Sender::new(false),
        drain_progress: Mutex::default(),
        has_participated: AtomicBool::new(false),
        stalled: AtomicBool::new(false),
        member_probes: Mutex::default(),
        waiting_learners: Mutex::new(Vec::new()),
        upgrade: upkeep::UpgradeTracker::default(),
        change_lock: tokio::sync::Mutex::new(()),
        forwarding: Forwarding::default(),
        low_disk_voters: Mutex::default(),
        last_report_ack: Mutex::default(),
        excluded: AtomicBool::new(false),
        stage_logged_at: Mutex::new(now),
        started_at: now,
        last_heartbeat: Mutex::new(now),
    }))
}

/// Opens the peer port. This precedes the replay of the log, so that a port conflict is reported early.
pub(crate) async fn open_peer_port(
    network: &dyn Network,
    address: SocketAddr,
) -> Result<Incoming, BootError> {
    let result = network.listen(address).await;
    result.map_err(|source| BootError::Listen { address, source })
}

pub(crate) fn raft_transport(context: &ClusterContext) -> Arc<dyn Transport> {
    Arc::new(GrpcTransport::new(context.peers.clone()))
}

/// Loads the state and replays the log. Raft does not run yet.
pub(crate) async fn build_consensus<L>(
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
    let applied_info = context.applied_info.clone();
    let observer = Box::new(EntryObserver {
        applied_info,
        inner: observer,
    });
    Ok(Consensus::build(settings, context.id(), log, state, transport, observer).await?)
}

/// Spawns the peer server and the membership and maintenance tasks. `start_data_plane` is called once the node
/// participates in its cluster.
pub(crate) fn start_tasks(
    context: Arc<ClusterContext>,
    consensus: Consensus,
    data_plane: Arc<dyn DataPlaneControl>,
    incoming: Incoming,
    start_data_plane: impl FnOnce() + Send + 'static,
) -> ClusterHandle {
    // Both cells are set only here. While they are empty, requests fail with an error that says that the node is
    // starting.
    let _ = context.consensus.set(consensus.clone());
    let _ = context.data_plane.set(data_plane);
    if context.quarantine_reason.get().is_some() {
        context.enforce_quarantine();
    }
    let server = serve_peers(context.clone(), consensus.clone(), incoming);
    tokio::spawn(async move {
        if let Err(error) = server.await {
            error!(%error, "the peer listener has failed");
        }
    });
    tokio::spawn(upkeep::run_maintenance(context.clone(), consensus.clone()));
    tokio::spawn(membership::probe_unreachable_members(context.clone()));
    tokio::spawn({
        let context = context.clone();
        async move {
            if let Err(reason) =
                membership::start_participating(context.clone(), consensus.clone()).await
            {
                context.stop(reason);
                return;
            }
            start_data_plane();
            tokio::join!(
                upkeep::report_periodically(context.clone(), consensus.clone()),
                membership::reconcile_membership(context.clone(), consensus.clone()),
                membership::watch_leader(context.clone(), consensus.clone()),
                membership::watch_feature_level(context.clone(), consensus.clone()),
                membership::watch_duplicates(context.clone()),
                membership::contact_missing_members(context.clone()),
                membership::await_initial_members(context.clone()),
                run_rollout(context.clone()),
                membership::watch_for_removal(context, consensus),
            );
        }
    });
    ClusterHandle(context)
}

/// Serves the gRPC services `Peer`, `Link` and `Raft` on the peer port.
async fn serve_peers(
    context: Arc<ClusterContext>,
    consensus: Consensus,
    incoming: Incoming,
) -> Result<(), tonic::transport::Error> {
    let applied_info = context.applied_info.clone();
    let is_retired = move |node| applied_info.is_retired(node);
    let guard = IdentityGuard::new(
        context.peer_identity().clone(),
        ANY_TARGET_METHODS,
        ANY_CLUSTER_METHODS,
        is_retired,
    );
    let link = LinkServer::new(LinkService(context.clone()))
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let peer = PeerServer::new(PeerService::new(context))
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    trellis_rpc::server_builder()
        .layer(guard)
        .add_service(peer)
        .add_service(link)
        .add_service(consensus.service())
        .serve_with_incoming(incoming)
        .await
}
