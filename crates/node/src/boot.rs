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
    BuildError, Consensus, ConsensusSettings, GrpcTransport, Listener, StateStore, Transport,
    blocking, raft::RaftLogStorage, raft::TypeConfig,
};
use trellis_rpc::{
    ClusterId, Identity as PeerIdentity, IdentityGuard, Incoming, MESSAGE_BYTES_MAX, Network,
    Peers, SharedIdentity, Start,
    pb::{link_server::LinkServer, peer_server::PeerServer},
};

use crate::{
    Core, CoreParts, Environment, GrpcPeers, Members, Node, NodeSettings,
    groups::{Forwarding, LinkService, keep_routing, probe_other_groups},
    membership::{
        self, BadMembers, CoreView, Disk, Forming, Identity, MemberSettings, SharedState, Stage,
    },
    peer_service::{ANY_CLUSTER, ANY_TARGET, PeerService},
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
    Members(#[from] BadMembers),
    /// The folder is another node's.
    #[error(
        "name is {found:?}, but the data directory belongs to node {known:?}; correct the name, or use another \
         directory"
    )]
    OtherName {
        /// What configuration says.
        found: String,
        /// What the folder says.
        known: String,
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
    boot_in(Environment::default(), parts).await
}

/// As [`boot`], but for what surrounds the process.
///
/// # Errors
///
/// As [`boot`].
pub async fn boot_in<L>(environment: Environment, parts: BootParts<L>) -> Result<Node, BootError>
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
        members,
        version,
    } = parts;
    let network = environment.network.clone();
    let shared = stand(identity.clone(), disk, &members, version, network).await?;
    let port = open_port(&*environment.network, members.listen).await?;
    let wall = environment.wall.clone();
    let core = Core::beside(wall, shared.id(), settings, state.bodies());
    let listener = Box::new(core.listener());
    let transport = (environment.between)(transport(&shared));
    let consensus = build(&shared, consensus, log, state, transport, listener).await?;
    consensus.tell_time_with({
        let core = core.clone();
        Arc::new(move || core.clock_report())
    });
    consensus.front().report_idle_with({
        let core = core.clone();
        move || core.is_idle()
    });
    let parts = CoreParts {
        consensus: consensus.clone(),
        peers: Arc::new(GrpcPeers::new(shared.peers.clone(), consensus.clone())),
        next_run: Arc::new(move || identity.next_run()),
    };
    // Not before the hello is answered: a start that is refused must not raise the run, or a
    // restored volume would catch up with what the others know of it by being started again.
    let starting = core.clone();
    let start = move || starting.start(parts);
    tokio::spawn(probe_other_groups(shared.clone(), core.clone()));
    let members = run(shared, consensus, Arc::new(core.clone()), port, start);
    Ok(Node::new(core, members))
}

/// Checks configuration against the folder and sets up what the tasks share.
pub(crate) async fn stand(
    identity: Arc<dyn Identity>,
    disk: Arc<dyn Disk>,
    members: &MemberSettings,
    version: String,
    network: Arc<dyn Network>,
) -> Result<Arc<SharedState>, BootError> {
    members.check()?;
    let cluster = identity.cluster().unwrap_or(ClusterId::NONE);
    let (found, known) = (members.name.clone(), identity.name());
    if known.is_empty() {
        let (identity, name) = (identity.clone(), found.clone());
        blocking(move || identity.set_name(&name))
            .await
            .map_err(BootError::Identity)?;
    } else if known != found {
        return Err(BootError::OtherName { found, known });
    }
    let node = identity.node();
    let bound = membership::shown(identity.cluster());
    info!(%node, name = members.name, cluster = bound, "node");
    let quarantined = disk.quarantined();
    if let Some(why) = &quarantined {
        error!(
            why,
            "this node is quarantined: it cannot serve clients or become leader until `trellis rebuild` has \
             replaced its state (docs/errors/quarantined.md)"
        );
    }
    let now = crate::now();
    let own = PeerIdentity { cluster, node };
    let start = Start(rand::random_range(1..=u64::MAX));
    Ok(Arc::new(SharedState {
        claims: AtomicBool::new(false),
        took_part: OnceLock::new(),
        met: Mutex::default(),
        settling: Mutex::default(),
        peers: Peers::over(SharedIdentity::started(own, start), network),
        forming: Forming {
            id: node,
            name: members.name.clone(),
            initial: members.initial_members.clone(),
            join: members.join.clone(),
        },
        address: members.address.clone(),
        version,
        identity,
        consensus: OnceLock::new(),
        core: OnceLock::new(),
        disk,
        disk_mark: members.disk_mark,
        jobs_max: members.jobs_max,
        table: MemberTable::default(),
        observed: Arc::default(),
        digest_mismatches: AtomicU64::new(0),
        divergence: Mutex::default(),
        quarantined: quarantined.map_or_else(OnceLock::new, OnceLock::from),
        doubt: Mutex::new(None),
        missed: OnceLock::new(),
        successor: OnceLock::new(),
        forked: Mutex::new(None),
        binding: tokio::sync::Mutex::new(()),
        bell: Notify::new(),
        invited: Mutex::new(Vec::new()),
        stage: watch::Sender::new(Stage::Forming("starting".to_owned())),
        draining: watch::Sender::new(false),
        leaving: Mutex::default(),
        has_taken_part: AtomicBool::new(false),
        stalled: AtomicBool::new(false),
        absent: Mutex::default(),
        waiting_learners: Mutex::new(Vec::new()),
        upgrade: upkeep::Upgrade::default(),
        changing: tokio::sync::Mutex::new(()),
        forwarding: Forwarding::default(),
        short_of_disk: Mutex::default(),
        report_answered: Mutex::default(),
        left_out: AtomicBool::new(false),
        said: Mutex::new(now),
        started: now,
        heartbeat: Mutex::new(now),
    }))
}

/// Opens the peer port, so that a port in use is noticed before anything else happens.
pub(crate) async fn open_port(
    network: &dyn Network,
    address: SocketAddr,
) -> Result<Incoming, BootError> {
    let listening = network.listen(address).await;
    listening.map_err(|source| BootError::Listen { address, source })
}

/// What Raft talks to other nodes with.
pub(crate) fn transport(shared: &SharedState) -> Arc<dyn Transport> {
    Arc::new(GrpcTransport::new(shared.peers.clone()))
}

/// Builds Raft: loads the state and replays the log. Nothing of Raft runs yet.
pub(crate) async fn build<L>(
    shared: &SharedState,
    settings: ConsensusSettings,
    log: L,
    state: Arc<dyn StateStore>,
    transport: Arc<dyn Transport>,
    listener: Box<dyn Listener>,
) -> Result<Consensus, BootError>
where
    L: RaftLogStorage<TypeConfig>,
{
    let observed = shared.observed.clone();
    let listener = Box::new(EntryObserver {
        observed,
        inner: listener,
    });
    Ok(Consensus::build(settings, shared.id(), log, state, transport, listener).await?)
}

/// Serves the peer port and sets the node on its way; `start` is called when it takes part.
/// Nothing here waits.
pub(crate) fn run(
    shared: Arc<SharedState>,
    consensus: Consensus,
    core: Arc<dyn CoreView>,
    port: Incoming,
    start: impl FnOnce() + Send + 'static,
) -> Members {
    // Set once, here: whoever finds them empty is told that the node is starting.
    let _ = shared.consensus.set(consensus.clone());
    let _ = shared.core.set(core);
    if shared.quarantined.get().is_some() {
        shared.keep_out();
    }
    let peers = serve(shared.clone(), consensus.clone(), port);
    tokio::spawn(async move {
        if let Err(error) = peers.await {
            error!(%error, "the peer listener has failed");
        }
    });
    tokio::spawn(upkeep::keep_up(shared.clone(), consensus.clone()));
    tokio::spawn(membership::look_for_absent(shared.clone()));
    tokio::spawn({
        let shared = shared.clone();
        async move {
            if let Err(stop) = membership::enter(shared.clone(), consensus.clone()).await {
                shared.stop(stop);
                return;
            }
            start();
            tokio::join!(
                upkeep::report(shared.clone(), consensus.clone()),
                membership::keep_membership(shared.clone(), consensus.clone()),
                membership::watch_leader(shared.clone(), consensus.clone()),
                membership::watch_level(shared.clone(), consensus.clone()),
                membership::watch_copies(shared.clone()),
                membership::ask_for_missing(shared.clone()),
                membership::take_in_initial(shared.clone()),
                keep_routing(shared.clone()),
                membership::watch_for_removal(shared, consensus),
            );
        }
    });
    Members(shared)
}

/// The peer port: membership and the core's streams, and Raft's messages.
async fn serve(
    shared: Arc<SharedState>,
    consensus: Consensus,
    port: Incoming,
) -> Result<(), tonic::transport::Error> {
    let observed = shared.observed.clone();
    let retired = move |node| observed.is_retired(node);
    let guard = IdentityGuard::new(shared.shared().clone(), ANY_TARGET, ANY_CLUSTER, retired);
    let link = LinkServer::new(LinkService(shared.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let peer = PeerServer::new(PeerService::new(shared))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    trellis_rpc::server()
        .layer(guard)
        .add_service(peer)
        .add_service(link)
        .add_service(consensus.service())
        .serve_with_incoming(port)
        .await
}
