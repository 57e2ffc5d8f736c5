//! Puts a node together and keeps it until it ends.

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
use trellis_beanstalk::Door;
use trellis_consensus::{BuildError, ConsensusSettings};
use trellis_http::{Actions, AdminPort, Metrics, View};
use trellis_node::{
    BootError, BootParts, Environment, Members, Node, NodeSettings, Reads, boot_in,
    membership::{MemberSettings, NodeStop, Seed},
    upkeep::DiskMark,
};
use trellis_push::{Push, PushMetrics};
use trellis_service::{QueueService, wait_for_sessions};
use trellis_store::{
    OpenError, Opened, Quarantine, QuarantineKind, Store, StoreOptions, has_evidence, is_alone,
    is_being_rebuilt, rebuild, rebuild_at_next_start,
};
use trellis_tls::PortState;

use super::{
    Adf, Api, PidFile,
    backups::BackupSource,
    leave,
    protect::Guards,
    removed,
    signals::{Signals, Told},
    storage::{self, StoredIdentity, Volume},
    supervisor::Supervisor,
};
use crate::{
    exit::{Exit, Failure},
    gather::{self, Gather},
    memory,
    settings::Settings,
};

/// Opens storage, starts the node, lets clients in, and waits for the end.
pub(super) async fn run(
    settings: Arc<Settings>,
    door: Door,
    admin: AdminPort,
    guards: Guards,
    (api, adf): (Option<Api>, Option<Adf>),
) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let slot: Arc<OnceLock<Node>> = Arc::default();
    let members: Arc<OnceLock<Members>> = Arc::default();
    let (out, is_out) = watch::channel(None);
    let push: Arc<OnceLock<Push>> = match &api {
        Some(api) => Arc::clone(&api.settings.push),
        None => Arc::default(),
    };
    let drainer = Arc::new(Drainer {
        slot: Arc::clone(&slot),
        push: Arc::clone(&push),
        limit: settings.drain_timeout,
        settings: Arc::clone(&settings),
        is_out: is_out.clone(),
        rebuilding: Arc::default(),
    });
    // The registry is whole only when storage is open, and probes are answered before.
    let backups = BackupSource::new(&settings.data_dir);
    let gather = Arc::new(Gather::new(
        Arc::clone(&slot),
        Arc::clone(&push),
        door.errors(),
        settings.connections_max,
        backups.clone(),
    ));
    let registry = Arc::new(OnceLock::new());
    let figures = {
        let (is_out, name) = (is_out.clone(), settings.name.clone());
        let tls = guards.tls.clone();
        move || {
            let figures = gather.figures();
            let figures =
                figures.unwrap_or_else(|| gather::without_node(&name, is_out.borrow().is_some()));
            Some(Metrics {
                tls: tls.iter().map(PortState::figures).collect(),
                ..figures
            })
        }
    };
    let view = View {
        name: settings.name.clone(),
        members: Arc::clone(&members),
        quarantined: is_out,
        actions: drainer.clone(),
        backups: Arc::new(backups.clone()),
        registry: Arc::clone(&registry),
        metrics: Arc::new(figures),
        runtime: tokio::runtime::Handle::current(),
    };
    guards
        .guard(admin)
        .start(view)
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;

    if let Some(Api { port, settings }) = api {
        let node = Arc::clone(&slot);
        tokio::spawn(async move {
            if let Err(error) = port.run(node, settings).await {
                tracing::error!(%error, "the HTTP API listener has stopped");
            }
        });
    }

    if let Some(adf) = adf {
        let node = Arc::clone(&slot);
        tokio::spawn(async move {
            let running = adf.port.run_adf(node, adf.settings, adf.pulls);
            if let Err(error) = running.await {
                tracing::error!(%error, "the Adf listener has stopped");
            }
        });
    }

    refuse_to_stay_alone(&settings, is_to_be_new(&settings.data_dir))?;
    let supervisor = Supervisor::of_this_process();
    let Some(opened) = open(&settings, &mut signals, &out, &supervisor).await? else {
        return Ok(());
    };
    // However the folder came to be empty, and however far an earlier start has come with it.
    let is_new = opened.log.last_index().is_none() && opened.state.durable_index().is_none();
    refuse_to_stay_alone(&settings, is_new)?;
    let Opened {
        identity: _,
        log,
        state,
        meta,
        quarantined,
        lock,
    } = opened;
    let pid_file = PidFile::write(&settings)?;
    let mut metrics = Registry::with_prefix("trellis");
    log.metrics().register(&mut metrics);
    state.metrics().register(&mut metrics);

    let volume = Volume {
        folder: settings.data_dir.clone(),
        log: log.clone(),
        state: Arc::clone(&state),
        quarantined,
    };
    let environment = Environment {
        network: guards.network,
        ..Environment::default()
    };
    let parts = BootParts {
        identity: Arc::new(StoredIdentity(meta)),
        log,
        state: Arc::clone(&state) as _,
        disk: Arc::new(volume),
        settings: node_settings(&settings),
        consensus: consensus_settings(&settings),
        members: member_settings(&settings),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let node = tokio::select! {
        node = boot_in(environment, parts) => node.map_err(refused)?,
        () = told_to_stop(&mut signals) => return Ok(()),
    };
    // A single node can serve at once, and must not report readiness before the client port is open.
    node.listens(false);
    node.core().metrics().register(&mut metrics);
    let sent = PushMetrics::default();
    sent.register(&mut metrics);
    let _ = push.set(Push::start(node.clone(), settings.push.clone(), sent));
    let price = settings.api.as_ref().and_then(|api| api.price_per_million);
    let service = QueueService::new(
        Arc::clone(&slot),
        push,
        price,
        trellis_service::Capacity::for_memory(settings.memory_bytes_max),
    );
    tokio::spawn(trellis_sqs::run_move_tasks(service.local().clone()));
    node.members()
        .set_peer_api(Arc::new(trellis_sqs::PeerService(service)));
    // Set once, here.
    let _ = registry.set(metrics);
    let _ = slot.set(node.clone());
    let _ = members.set(node.members().clone());
    backups.set(node.clone(), state);
    tokio::spawn(door.run(node.clone()));

    supervisor.started();
    let result = keep(&node, &drainer, &mut signals, &supervisor).await;
    supervisor.stopping();
    drop((pid_file, lock));
    result
}

/// How often a process without a node looks whether its folder was rebuilt.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// How long a rebuilding may take that has begun: some names are changed and synced.
const REBUILDING_MAX: Duration = Duration::from_secs(60);

/// Opens the data folder; `None` if the process was told to stop meanwhile.
///
/// A quarantined folder is not opened. The process stays, so that probes and people can ask it
/// why, and goes on when the folder is rebuilt.
async fn open(
    settings: &Settings,
    signals: &mut Signals,
    out: &watch::Sender<Option<String>>,
    supervisor: &Supervisor,
) -> Result<Option<Opened>, Failure> {
    let mut rebuilding = None;
    loop {
        let opening = tokio::task::spawn_blocking({
            let folder = settings.data_dir.clone();
            let options = StoreOptions {
                damaged: Arc::new(leave::damaged),
                ..StoreOptions::default()
            }
            .in_memory(settings.memory_bytes_max);
            move || Store::open(&folder, options)
        });
        // A log of many GiB takes a while to read; nothing is lost by stopping meanwhile.
        let opened = tokio::select! {
            opened = opening => opened.map_err(|error| Failure::new(Exit::Defect, error.to_string()))?,
            () = told_to_stop(signals) => return Ok(None),
        };
        match opened {
            Ok(opened) => {
                out.send_replace(None);
                return Ok(Some(opened));
            }
            // Whoever rebuilds the folder, this process or a command, is at it and is to be waited
            // for: an end now would take its answer along.
            Err(OpenError::InUse { .. })
                if rebuilding.is_some_and(|since: Instant| since.elapsed() < REBUILDING_MAX) =>
            {
                tokio::select! {
                    () = tokio::time::sleep(LOOK_AGAIN) => {}
                    () = told_to_stop(signals) => return Ok(None),
                }
            }
            Err(OpenError::Quarantined { why, .. }) => {
                tracing::error!(
                    why,
                    "this node is quarantined and does not participate in the cluster; its data directory is \
                     preserved"
                );
                let _pid_file = PidFile::write(settings)?;
                out.send_replace(Some(why));
                supervisor.started();
                tokio::select! {
                    () = rebuilt(&settings.data_dir) => {}
                    () = told_to_stop(signals) => return Ok(None),
                }
                rebuilding = Some(Instant::now());
                refuse_to_stay_alone(settings, is_to_be_new(&settings.data_dir))?;
            }
            Err(refused) => return Err(storage::refused(refused)),
        }
    }
}

/// Resolves when the folder is rebuilt, or begins to be.
async fn rebuilt(folder: &Path) {
    let is_damaged = || match Quarantine::read(folder) {
        Ok(note) => note.is_some_and(|note| {
            matches!(note.kind, QuarantineKind::Damaged | QuarantineKind::Ahead)
        }),
        Err(_) => true,
    };
    while is_damaged() {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// A folder that was rebuilt belongs to a cluster. A node that knows nobody of it would form one
/// of its own, without its jobs.
fn refuse_to_stay_alone(settings: &Settings, is_new: bool) -> Result<(), Failure> {
    let folder = &settings.data_dir;
    if is_new && has_evidence(folder) && !names_others(settings) {
        return Err(Failure::new(
            Exit::Config,
            format!(
                "{ALONE} (its previous data is, or will be, in {}; to start over without it, give this node an \
                 empty directory)",
                folder.join("evidence").display()
            ),
        ));
    }
    Ok(())
}

/// Whether opening the folder would find nothing in it, a rebuilding that has begun included.
fn is_to_be_new(folder: &Path) -> bool {
    !folder.join("log").exists() || is_being_rebuilt(folder)
}

const ALONE: &str = "configuration: initial_members and join list no other node; a rebuilt node needs the members of the cluster \
     that it should rejoin";

/// Whether the node would find its cluster with an empty folder.
fn names_others(settings: &Settings) -> bool {
    let others = settings
        .initial_members
        .iter()
        .any(|(name, _)| *name != settings.name);
    others || !settings.join.is_empty()
}

/// Waits for the end of a node that runs.
async fn keep(
    node: &Node,
    drainer: &Arc<Drainer>,
    signals: &mut Signals,
    supervisor: &Supervisor,
) -> Result<(), Failure> {
    let (drained, mut is_drained) = watch::channel(false);
    let mut draining = false;
    loop {
        tokio::select! {
            told = signals.next() => match told {
                Told::RefusePuts => {
                    tracing::info!("refusing puts from this node's clients from now on");
                    node.drain_puts(true);
                }
                Told::Stop if draining => {
                    tracing::info!("received a second signal; stopping immediately");
                    // Otherwise the closing sockets would release the reservations of workers that are still running.
                    node.core().shut(Some("this node is shutting down"));
                    return Ok(());
                }
                Told::Stop => {
                    tracing::info!("shutting down gracefully; a second signal stops the node immediately");
                    draining = true;
                    supervisor.stops_within(drainer.limit + AFTER_DRAIN_MAX);
                    let (drainer, drained) = (Arc::clone(drainer), drained.clone());
                    tokio::spawn(async move {
                        drainer.shut_down().await;
                        drained.send_replace(true);
                    });
                }
            },
            stop = node.members().stopped() => {
                return match stop.is_removal() && drainer.settings.rejoin {
                    true => removed::rejoin(node, &drainer.settings, &stop, signals).await,
                    false => Err(stopped(&stop)),
                };
            }
            () = drainer.rebuilding.notified() => {
                // Whoever asked for it is to hear of it first.
                tokio::time::sleep(ANSWER_WITHIN).await;
                node.members().stop().await;
                let why = "rebuilding: restart this node to rejoin as a new member";
                return Err(Failure::new(Exit::Temporary, why));
            }
            _ = is_drained.wait_for(|drained| *drained) => {
                node.members().stop().await;
                return Ok(());
            }
        }
    }
}

/// Resolves at the first SIGTERM or SIGINT.
pub(super) async fn told_to_stop(signals: &mut Signals) {
    while signals.next().await != Told::Stop {}
}

/// Between noting that the folder is to be rebuilt and the end of the process.
const ANSWER_WITHIN: Duration = Duration::from_millis(300);

/// How long clients of WebSockets may take to hear that this node stops.
const GOODBYES_WITHIN: Duration = Duration::from_secs(1);

/// How long a node may take to exit after `drain_timeout_s`. The shipped stop timeouts allow for this.
const AFTER_DRAIN_MAX: Duration = Duration::from_secs(15);

/// Makes the node ready to be stopped, within a bound, or to be rebuilt.
#[derive(Clone)]
struct Drainer {
    slot: Arc<OnceLock<Node>>,
    push: Arc<OnceLock<Push>>,
    limit: Duration,
    settings: Arc<Settings>,
    /// Why there is no node.
    is_out: watch::Receiver<Option<String>>,
    rebuilding: Arc<Notify>,
}

impl Drainer {
    /// Lets clients finish their work, then closes the remaining connections.
    async fn shut_down(&self) {
        let Some(node) = self.slot.get() else { return };
        tokio::join!(
            self.finish_webhooks(),
            node.members().finish_work(self.limit)
        );
        self.close(node).await;
    }

    /// Closes all connections without waiting for running jobs.
    async fn run(&self) {
        let Some(node) = self.slot.get() else { return };
        self.finish_webhooks().await;
        self.close(node).await;
    }

    async fn finish_webhooks(&self) {
        if let Some(push) = self.push.get() {
            push.finish(self.limit / 2).await;
        }
    }

    async fn close(&self, node: &Node) {
        if timeout(self.limit, node.members().drain()).await.is_err() {
            tracing::warn!(limit = ?self.limit, "the drain timed out");
        }
        wait_for_sessions(GOODBYES_WITHIN).await;
    }

    async fn clear(&self) -> Result<String, String> {
        if !names_others(&self.settings) {
            return Err(ALONE.to_owned());
        }
        let folder = self.settings.data_dir.clone();
        if is_alone(&folder) {
            return Err(format!(
                "this node is the only voter of its cluster and has the only copy of its jobs; to continue without \
                 them, stop it and run `trellis rebuild --force --data-dir {}`",
                folder.display()
            ));
        }
        if Quarantine::is_ahead(&folder) {
            return Err(format!(
                "this node has the only copy of jobs that the cluster has lost (docs/errors/quarantined.md); to \
                 continue without them, run `trellis rebuild --force --data-dir {}`",
                folder.display()
            ));
        }
        if self.is_out.borrow().is_some() {
            let moved = tokio::task::spawn_blocking(move || rebuild(&folder)).await;
            let evidence = moved
                .map_err(|error| error.to_string())?
                .map_err(|error| storage::refused(error).message)?;
            return Ok(format!(
                "moved the data to {}; this node is rejoining as a new member",
                evidence.display()
            ));
        }
        let members = self.slot.get().map(|node| node.members().status());
        let Some(why) = members.and_then(|status| status.quarantined) else {
            return Err(format!(
                "this node is not quarantined; to rebuild it anyway, stop it and run `trellis rebuild --data-dir {}`",
                folder.display()
            ));
        };
        let noted = tokio::task::spawn_blocking(move || rebuild_at_next_start(&folder, &why)).await;
        let evidence = noted
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        self.rebuilding.notify_one();
        Ok(format!(
            "this process is exiting; when its supervisor restarts it, it moves its data to {} and joins as a new \
             member",
            evidence.display()
        ))
    }
}

impl Actions for Drainer {
    fn drain(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let drainer = self.clone();
        Box::pin(async move { drainer.run().await })
    }

    fn rebuild(&self) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send>> {
        let drainer = self.clone();
        Box::pin(async move { drainer.clear().await })
    }
}

fn node_settings(settings: &Settings) -> NodeSettings {
    NodeSettings {
        node_lease: settings.node_lease,
        keep_reservations: settings.keep_reservations,
        commit_timeout: settings.commit_timeout,
        reads: if settings.reads_local {
            Reads::Local
        } else {
            Reads::Linearizable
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
        disk_mark: DiskMark { bytes, percent },
        jobs_max: memory::jobs_in(settings.memory_bytes_max),
    }
}

/// Why the node did not start, for person and supervisor.
fn refused(error: BootError) -> Failure {
    let exit = match &error {
        BootError::Members(_) | BootError::OtherName { .. } => Exit::Config,
        BootError::Listen { .. } => Exit::System,
        BootError::Consensus(BuildError::TooNew(_)) => Exit::Incompatible,
        BootError::Identity(_) | BootError::Consensus(_) => Exit::Disk,
    };
    Failure::new(exit, error.to_string())
}

/// Why the node cannot go on, for person and supervisor.
fn stopped(stop: &NodeStop) -> Failure {
    let exit = match stop {
        NodeStop::Hello(_) | NodeStop::Level(_) => Exit::Incompatible,
        NodeStop::Unbound => Exit::Temporary,
        NodeStop::Failed(_) => Exit::Defect,
    };
    Failure::new(exit, stop.to_string())
}
