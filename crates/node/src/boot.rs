//! From an opened data folder to a node that takes part: identity, peer port, Raft built, core,
//! then forming or joining, hello, and Raft run.
//!
//! The node is there, and can be asked how it is, before it takes part: forming and hello go on
//! behind it. Source: design 12 and 15.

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

/// Everything that a node is made of. Storage comes as what it can do, not as what it is.
pub struct BootParts<L> {
    /// Who this node is, on its disk.
    pub identity: Arc<dyn Identity>,
    /// The replicated log.
    pub log: L,
    /// The mirror of the state.
    pub state: Arc<dyn StateStore>,
    /// What the upkeep asks of the storage.
    pub disk: Arc<dyn Disk>,
    /// Of the core.
    pub settings: NodeSettings,
    /// Of Raft.
    pub consensus: ConsensusSettings,
    /// How it finds others.
    pub members: MemberSettings,
    /// The binary's version, for people.
    pub version: String,
}

/// Why a node does not start. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The membership part of the configuration.
    #[error(transparent)]
    Members(#[from] MemberSettingsError),
    /// The folder is another node's.
    #[error(
        "name is {configured:?}, but the data directory belongs to node {stored:?}; correct the name, or use another \
         directory"
    )]
    NameMismatch {
        /// What configuration says.
        configured: String,
        /// What the folder says.
        stored: String,
    },
    /// The folder can't be written.
    #[error("cannot write to the data directory: {0}")]
    Identity(#[source] io::Error),
    /// The peer port can't be opened.
    #[error("cannot listen on {address}: {source} (peer_listen)")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Log and state can't be loaded.
    #[error(transparent)]
    Consensus(#[from] BuildError),
}

/// Starts a node. Returns once storage is loaded, the log replayed and the peer port open; the
/// node goes on by itself to form or join a cluster and to take part in it.
///
/// # Errors
///
/// What is wrong with configuration, folder or port, and what to do.
pub async fn boot<L>(parts: BootParts<L>) -> Result<Node, BootError>
where
    L: RaftLogStorage<TypeConfig>,
{
    boot_with(Environment::default(), parts).await
}

/// As [`boot`], but for what surrounds the process.
///
/// # Errors
///
/// As [`boot`].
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
    // Not before the hello is answered: a start that is refused must not raise the run, or a
    // restored volume would catch up with what the others know of it by being started again.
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

/// Checks configuration against the folder and sets up what the tasks share.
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

/// Opens the peer port, so that a port in use is noticed before anything else happens.
pub(crate) async fn open_peer_port(
    network: &dyn Network,
    address: SocketAddr,
) -> Result<Incoming, BootError> {
    let result = network.listen(address).await;
    result.map_err(|source| BootError::Listen { address, source })
}

/// What Raft talks to other nodes with.
pub(crate) fn raft_transport(context: &ClusterContext) -> Arc<dyn Transport> {
    Arc::new(GrpcTransport::new(context.peers.clone()))
}

/// Builds Raft: loads the state and replays the log. Nothing of Raft runs yet.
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

/// Serves the peer port and sets the node on its way; `start` is called when it takes part.
/// Nothing here waits.
pub(crate) fn start_tasks(
    context: Arc<ClusterContext>,
    consensus: Consensus,
    data_plane: Arc<dyn DataPlaneControl>,
    incoming: Incoming,
    start_data_plane: impl FnOnce() + Send + 'static,
) -> ClusterHandle {
    // Set once, here: whoever finds them empty is told that the node is starting.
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

/// The peer port: membership and the core's streams, and Raft's messages.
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
