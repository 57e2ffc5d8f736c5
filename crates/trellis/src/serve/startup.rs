//! Assembles a node from its parts and runs it until it stops.
//!
//! The admin port and the HTTP listeners start first, so that probes get a response while storage is opened, which can
//! take minutes. They reach the node through `OnceLock` slots, which are filled once it has booted. The beanstalkd
//! frontend starts last.
//!
//! If the data directory is quarantined and cannot be opened, the process runs without a node until the directory is
//! rebuilt. A *rebuild* moves the data to `evidence/`, so that the node joins its cluster as a new member.

use std::{
    future::Future,
    path::Path,
    pin::Pin,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use prometheus_client::registry::Registry;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};
use trellis_beanstalk::Frontend;
use trellis_consensus::{BuildError, ConsensusSettings};
use trellis_http::{AdminActions, AdminPort, AdminState, Metrics};
use trellis_node::{
    BootError, BootParts, ClusterHandle, Environment, Node, NodeSettings, ReadConsistency,
    boot_with,
    membership::{FatalError, MemberSettings, Seed},
    upkeep::DiskThreshold,
};
use trellis_push::{Push, PushMetrics};
use trellis_service::{QueueService, wait_for_sessions};
use trellis_store::{
    OpenError, OpenStore, Quarantine, QuarantineKind, Store, StoreOptions, has_evidence,
    is_being_rebuilt, is_only_voter, rebuild, rebuild_at_next_start,
};
use trellis_tls::PortMonitor;

use super::{
    AdfListener, ApiListener, PidFile,
    backups::BackupSource,
    removed,
    security::PortSecurity,
    shutdown,
    signals::{SignalAction, Signals},
    storage::{self, DiskIdentity, Volume},
    systemd::SystemdNotifier,
};
use crate::{
    exit::{Exit, Failure},
    memory,
    metrics::{self, MetricsCollector},
    settings::Settings,
};

/// Opens storage, starts the node and its frontends, and returns when the node has stopped.
pub(super) async fn run(
    settings: Arc<Settings>,
    frontend: Frontend,
    admin: AdminPort,
    security: PortSecurity,
    (api, adf): (Option<ApiListener>, Option<AdfListener>),
) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let node_slot: Arc<OnceLock<Node>> = Arc::default();
    let cluster_slot: Arc<OnceLock<ClusterHandle>> = Arc::default();
    let (quarantine_sender, quarantine) = watch::channel(None);
    let push: Arc<OnceLock<Push>> = match &api {
        Some(api) => Arc::clone(&api.settings.push),
        None => Arc::default(),
    };
    let control = Arc::new(NodeControl {
        node_slot: Arc::clone(&node_slot),
        push: Arc::clone(&push),
        drain_timeout: settings.drain_timeout,
        settings: Arc::clone(&settings),
        quarantine: quarantine.clone(),
        rebuild_requested: Arc::default(),
    });
    let backups = BackupSource::new(&settings.data_dir);
    let collector = Arc::new(MetricsCollector::new(
        Arc::clone(&node_slot),
        Arc::clone(&push),
        frontend.errors(),
        settings.connections_max,
        backups.clone(),
    ));
    // The registry is filled only after the node has booted, but the admin port must respond before that.
    let registry_slot = Arc::new(OnceLock::new());
    let metrics = {
        let (quarantine, name) = (quarantine.clone(), settings.name.clone());
        let tls = security.tls_monitors.clone();
        move || {
            let metrics = collector.collect();
            let metrics = metrics
                .unwrap_or_else(|| metrics::without_node(&name, quarantine.borrow().is_some()));
            Some(Metrics {
                tls: tls.iter().map(PortMonitor::metrics).collect(),
                ..metrics
            })
        }
    };
    let view = AdminState {
        name: settings.name.clone(),
        cluster: Arc::clone(&cluster_slot),
        quarantine,
        actions: control.clone(),
        backups: Arc::new(backups.clone()),
        registry: Arc::clone(&registry_slot),
        metrics: Arc::new(metrics),
        runtime: tokio::runtime::Handle::current(),
    };
    security
        .secure_admin(admin)
        .start(view)
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;

    if let Some(ApiListener { port, settings }) = api {
        let node = Arc::clone(&node_slot);
        tokio::spawn(async move {
            if let Err(error) = port.run(node, settings).await {
                tracing::error!(%error, "the HTTP API listener has stopped");
            }
        });
    }

    if let Some(adf) = adf {
        let node = Arc::clone(&node_slot);
        tokio::spawn(async move {
            let running = adf.port.run_adf(node, adf.settings, adf.pulls);
            if let Err(error) = running.await {
                tracing::error!(%error, "the Adf listener has stopped");
            }
        });
    }

    check_can_rejoin(&settings, will_open_empty(&settings.data_dir))?;
    let systemd = SystemdNotifier::from_env();
    let Some(opened) = open_store(&settings, &mut signals, &quarantine_sender, &systemd).await?
    else {
        return Ok(());
    };
    // The check before opening looked only at the directory. An interrupted start may have left a log there that is
    // still empty.
    let is_new = opened.log.last_index().is_none() && opened.state.durable_index().is_none();
    check_can_rejoin(&settings, is_new)?;
    let OpenStore {
        identity: _,
        log,
        state,
        identity_store,
        quarantine_reason,
        lock,
    } = opened;
    let pid_file = PidFile::write(&settings)?;
    let mut registry = Registry::with_prefix("trellis");
    log.metrics().register(&mut registry);
    state.metrics().register(&mut registry);

    let volume = Volume {
        dir: settings.data_dir.clone(),
        log: log.clone(),
        state: Arc::clone(&state),
        quarantine_reason,
    };
    let environment = Environment {
        network: security.network,
        ..Environment::default()
    };
    let parts = BootParts {
        identity: Arc::new(DiskIdentity(identity_store)),
        log,
        state: Arc::clone(&state) as _,
        disk: Arc::new(volume),
        settings: node_settings(&settings),
        consensus: consensus_settings(&settings),
        members: member_settings(&settings),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let node = tokio::select! {
        node = boot_with(environment, parts) => node.map_err(boot_failure)?,
        () = wait_for_stop_signal(&mut signals) => return Ok(()),
    };
    // A single-node cluster can serve at once, but must not report readiness before the client port is open.
    node.set_listening(false);
    node.data_plane().metrics().register(&mut registry);
    let push_metrics = PushMetrics::default();
    push_metrics.register(&mut registry);
    let _ = push.set(Push::start(
        node.clone(),
        settings.push.clone(),
        push_metrics,
    ));
    let price = settings.api.as_ref().and_then(|api| api.price_per_million);
    let service = QueueService::new(
        Arc::clone(&node_slot),
        push,
        price,
        trellis_service::Capacity::for_memory(settings.memory_bytes_max),
    );
    tokio::spawn(trellis_sqs::run_move_tasks(service.local().clone()));
    node.cluster()
        .set_peer_api(Arc::new(trellis_sqs::PeerService(service)));
    // Only this function sets the slots, so these calls cannot fail.
    let _ = registry_slot.set(registry);
    let _ = node_slot.set(node.clone());
    let _ = cluster_slot.set(node.cluster().clone());
    backups.attach(node.clone(), state);
    tokio::spawn(frontend.run(node.clone()));

    systemd.notify_ready();
    let result = run_until_stopped(&node, &control, &mut signals, &systemd).await;
    systemd.notify_stopping();
    drop((pid_file, lock));
    result
}

/// How often a quarantined process checks whether its data directory has been rebuilt.
const REBUILD_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for a running rebuild to unlock the data directory. A rebuild only renames a few files and syncs
/// directories.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(60);

/// Opens the data directory. Returns `None` if a stop signal arrives first.
///
/// If a quarantine prevents opening it, the process keeps running so that the admin port can report the reason. It
/// tries again once the directory is rebuilt.
async fn open_store(
    settings: &Settings,
    signals: &mut Signals,
    quarantine_sender: &watch::Sender<Option<String>>,
    systemd: &SystemdNotifier,
) -> Result<Option<OpenStore>, Failure> {
    let mut rebuild_started_at = None;
    loop {
        let opening = tokio::task::spawn_blocking({
            let dir = settings.data_dir.clone();
            let options = StoreOptions {
                on_damage: Arc::new(shutdown::on_damage),
                ..StoreOptions::default()
            }
            .scaled_to_memory(settings.memory_bytes_max);
            move || Store::open(&dir, options)
        });
        // Reading a log of many GiB takes a while, and stopping during that time loses nothing.
        let opened = tokio::select! {
            opened = opening => opened.map_err(|error| Failure::new(Exit::Defect, error.to_string()))?,
            () = wait_for_stop_signal(signals) => return Ok(None),
        };
        match opened {
            Ok(opened) => {
                quarantine_sender.send_replace(None);
                return Ok(Some(opened));
            }
            // A rebuild, by this process or by `trellis rebuild`, still holds the directory's lock. Exiting now could
            // drop the response to the rebuild request.
            Err(OpenError::InUse { .. })
                if rebuild_started_at
                    .is_some_and(|since: Instant| since.elapsed() < REBUILD_TIMEOUT) =>
            {
                tokio::select! {
                    () = tokio::time::sleep(REBUILD_POLL_INTERVAL) => {}
                    () = wait_for_stop_signal(signals) => return Ok(None),
                }
            }
            Err(OpenError::Quarantined { reason, .. }) => {
                tracing::error!(
                    why = reason,
                    "this node is quarantined and does not participate in the cluster; its data directory is \
                     preserved"
                );
                let _pid_file = PidFile::write(settings)?;
                quarantine_sender.send_replace(Some(reason));
                systemd.notify_ready();
                tokio::select! {
                    () = wait_for_rebuild(&settings.data_dir) => {}
                    () = wait_for_stop_signal(signals) => return Ok(None),
                }
                rebuild_started_at = Some(Instant::now());
                check_can_rejoin(settings, will_open_empty(&settings.data_dir))?;
            }
            Err(open_error) => return Err(storage::open_failure(open_error)),
        }
    }
}

/// Waits until the quarantine no longer prevents opening `dir`, which means that a rebuild has started or finished.
async fn wait_for_rebuild(dir: &Path) {
    let is_quarantined = || match Quarantine::read(dir) {
        Ok(marker) => marker.is_some_and(|marker| {
            matches!(marker.kind, QuarantineKind::Damaged | QuarantineKind::Ahead)
        }),
        Err(_) => true,
    };
    while is_quarantined() {
        tokio::time::sleep(REBUILD_POLL_INTERVAL).await;
    }
}

/// Fails if a rebuilt node is about to start empty with no other node in its configuration. It would bootstrap a new
/// cluster without its jobs, instead of rejoining the old one.
fn check_can_rejoin(settings: &Settings, is_new: bool) -> Result<(), Failure> {
    let dir = &settings.data_dir;
    if is_new && has_evidence(dir) && !has_configured_peers(settings) {
        return Err(Failure::new(
            Exit::Config,
            format!(
                "{NO_PEERS_ERROR} (its previous data is, or will be, in {}; to start over without it, give this node an \
                 empty directory)",
                dir.join("evidence").display()
            ),
        ));
    }
    Ok(())
}

/// Returns whether opening `dir` would yield an empty node, because it has no log or a rebuild is pending.
fn will_open_empty(dir: &Path) -> bool {
    !dir.join("log").exists() || is_being_rebuilt(dir)
}

const NO_PEERS_ERROR: &str = "configuration: initial_members and join list no other node; a rebuilt node needs the members of the cluster \
     that it should rejoin";

/// Returns whether `initial_members` or `join` lists another node, through which an empty node can find its cluster.
fn has_configured_peers(settings: &Settings) -> bool {
    let has_other_members = settings
        .initial_members
        .iter()
        .any(|(name, _)| *name != settings.name);
    has_other_members || !settings.join.is_empty()
}

/// Handles signals until the node has shut down, fails, or must exit for a rebuild.
async fn run_until_stopped(
    node: &Node,
    control: &Arc<NodeControl>,
    signals: &mut Signals,
    systemd: &SystemdNotifier,
) -> Result<(), Failure> {
    let (drained, mut is_drained) = watch::channel(false);
    let mut draining = false;
    loop {
        tokio::select! {
            action = signals.next() => match action {
                SignalAction::RefusePuts => {
                    tracing::info!("refusing puts from this node's clients from now on");
                    node.drain_puts(true);
                }
                SignalAction::Stop if draining => {
                    tracing::info!("received a second signal; stopping immediately");
                    // Otherwise the closing sockets would release the reservations of workers that are still running.
                    node.data_plane().block_clients(Some("this node is shutting down"));
                    return Ok(());
                }
                SignalAction::Stop => {
                    tracing::info!("shutting down gracefully; a second signal stops the node immediately");
                    draining = true;
                    systemd.extend_stop_timeout(control.drain_timeout + AFTER_DRAIN_MAX);
                    let (control, drained) = (Arc::clone(control), drained.clone());
                    tokio::spawn(async move {
                        control.shut_down().await;
                        drained.send_replace(true);
                    });
                }
            },
            fatal = node.cluster().stopped() => {
                return match fatal.is_removal() && control.settings.rejoin {
                    true => removed::rejoin(node, &control.settings, &fatal, signals).await,
                    false => Err(fatal_failure(&fatal)),
                };
            }
            () = control.rebuild_requested.notified() => {
                // Let the admin port send its response before the process exits.
                tokio::time::sleep(REBUILD_EXIT_DELAY).await;
                node.cluster().stop().await;
                let reason = "rebuilding: restart this node to rejoin as a new member";
                return Err(Failure::new(Exit::Temporary, reason));
            }
            _ = is_drained.wait_for(|drained| *drained) => {
                node.cluster().stop().await;
                return Ok(());
            }
        }
    }
}

/// Waits for SIGTERM, SIGINT or SIGHUP.
pub(super) async fn wait_for_stop_signal(signals: &mut Signals) {
    while signals.next().await != SignalAction::Stop {}
}

/// The time between scheduling a rebuild and stopping the node, in which the admin port can respond.
const REBUILD_EXIT_DELAY: Duration = Duration::from_millis(300);

/// How long a drain waits for the WebSocket sessions of workers to close.
const WEBSOCKET_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node may take to exit after `drain_timeout_s`. The stop timeouts in the shipped deployment files allow
/// for this.
const AFTER_DRAIN_MAX: Duration = Duration::from_secs(15);

/// Drains or rebuilds the node, in response to a signal or a request to the admin port.
#[derive(Clone)]
struct NodeControl {
    node_slot: Arc<OnceLock<Node>>,
    push: Arc<OnceLock<Push>>,
    drain_timeout: Duration,
    settings: Arc<Settings>,
    /// The reason for the quarantine, while it prevents opening the data directory.
    quarantine: watch::Receiver<Option<String>>,
    /// Notified when a rebuild has been scheduled for the next start, so that the process exits.
    rebuild_requested: Arc<Notify>,
}

impl NodeControl {
    /// Lets clients finish their work, then closes the remaining connections.
    async fn shut_down(&self) {
        let Some(node) = self.node_slot.get() else {
            return;
        };
        tokio::join!(
            self.finish_webhooks(),
            node.cluster().finish_work(self.drain_timeout)
        );
        self.close(node).await;
    }

    /// Finishes the webhook deliveries in flight, then closes all connections without waiting for running jobs.
    async fn drain_now(&self) {
        let Some(node) = self.node_slot.get() else {
            return;
        };
        self.finish_webhooks().await;
        self.close(node).await;
    }

    async fn finish_webhooks(&self) {
        if let Some(push) = self.push.get() {
            push.shutdown(self.drain_timeout / 2).await;
        }
    }

    async fn close(&self, node: &Node) {
        if timeout(self.drain_timeout, node.cluster().drain())
            .await
            .is_err()
        {
            tracing::warn!(limit = ?self.drain_timeout, "the drain timed out");
        }
        wait_for_sessions(WEBSOCKET_CLOSE_TIMEOUT).await;
    }

    /// Rebuilds a quarantined node, and returns a message for the operator.
    ///
    /// If storage is not open, the data is moved at once. Otherwise the rebuild is scheduled for the next start, and
    /// the process exits.
    async fn start_rebuild(&self) -> Result<String, String> {
        if !has_configured_peers(&self.settings) {
            return Err(NO_PEERS_ERROR.to_owned());
        }
        let dir = self.settings.data_dir.clone();
        if is_only_voter(&dir) {
            return Err(format!(
                "this node is the only voter of its cluster and has the only copy of its jobs; to continue without \
                 them, stop it and run `trellis rebuild --force --data-dir {}`",
                dir.display()
            ));
        }
        if Quarantine::is_ahead(&dir) {
            return Err(format!(
                "this node has the only copy of jobs that the cluster has lost (docs/errors/quarantined.md); to \
                 continue without them, run `trellis rebuild --force --data-dir {}`",
                dir.display()
            ));
        }
        if self.quarantine.borrow().is_some() {
            let moved = tokio::task::spawn_blocking(move || rebuild(&dir)).await;
            let evidence = moved
                .map_err(|error| error.to_string())?
                .map_err(|error| storage::open_failure(error).message)?;
            return Ok(format!(
                "moved the data to {}; this node is rejoining as a new member",
                evidence.display()
            ));
        }
        let node_status = self.node_slot.get().map(|node| node.cluster().status());
        let Some(reason) = node_status.and_then(|status| status.quarantined) else {
            return Err(format!(
                "this node is not quarantined; to rebuild it anyway, stop it and run `trellis rebuild --data-dir {}`",
                dir.display()
            ));
        };
        let scheduled =
            tokio::task::spawn_blocking(move || rebuild_at_next_start(&dir, &reason)).await;
        let evidence = scheduled
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        self.rebuild_requested.notify_one();
        Ok(format!(
            "this process is exiting; when its supervisor restarts it, it moves its data to {} and joins as a new \
             member",
            evidence.display()
        ))
    }
}

impl AdminActions for NodeControl {
    fn drain(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let control = self.clone();
        Box::pin(async move { control.drain_now().await })
    }

    fn rebuild(&self) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send>> {
        let control = self.clone();
        Box::pin(async move { control.start_rebuild().await })
    }
}

fn node_settings(settings: &Settings) -> NodeSettings {
    NodeSettings {
        node_lease: settings.node_lease,
        keep_reservations: settings.keep_reservations,
        commit_timeout: settings.commit_timeout,
        reads: if settings.reads_local {
            ReadConsistency::Local
        } else {
            ReadConsistency::Linearizable
        },
        body_bytes_max: settings.body_bytes_max,
        connections_max: settings.connections_max,
        pending_bytes_max: memory::share(
            settings.memory_bytes_max,
            64,
            trellis_types::limits::NODE_PENDING_BYTES_MAX,
        ),
        max_downtime: settings.downtime_max,
        election_timeout_max: settings.election.1,
        ..NodeSettings::default()
    }
}

fn consensus_settings(settings: &Settings) -> ConsensusSettings {
    let (election_min, election_max) = settings.election;
    ConsensusSettings {
        heartbeat: settings.heartbeat,
        election_min,
        election_max,
        ..ConsensusSettings::default()
    }
}

fn member_settings(settings: &Settings) -> MemberSettings {
    let seeds = settings.initial_members.iter();
    let (bytes, percent) = settings.disk_low;
    MemberSettings {
        name: settings.name.clone(),
        listen: settings.peer_listen,
        address: settings.peer_address.clone(),
        initial_members: seeds
            .map(|(name, address)| Seed {
                name: name.clone(),
                address: address.clone(),
            })
            .collect(),
        join: settings.join.clone(),
        disk_threshold: DiskThreshold { bytes, percent },
        jobs_max: memory::jobs_max(settings.memory_bytes_max),
    }
}

/// Converts an error that prevented the node from starting to a message and an exit code.
fn boot_failure(error: BootError) -> Failure {
    let exit = match &error {
        BootError::Members(_) | BootError::NameMismatch { .. } => Exit::Config,
        BootError::Listen { .. } => Exit::System,
        BootError::Consensus(BuildError::UnsupportedLevel(_)) => Exit::Incompatible,
        BootError::Identity(_) | BootError::Consensus(_) => Exit::Disk,
    };
    Failure::new(exit, error.to_string())
}

/// Converts an error that stopped a running node to a message and an exit code.
fn fatal_failure(error: &FatalError) -> Failure {
    let exit = match error {
        FatalError::Hello(_) | FatalError::FeatureLevel(_) => Exit::Incompatible,
        FatalError::Unbound => Exit::Temporary,
        FatalError::Failed(_) => Exit::Defect,
    };
    Failure::new(exit, error.to_string())
}
