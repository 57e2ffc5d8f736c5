//! A simulated host: its disk and clocks, and the node process that runs on it.

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    sync::{
        Arc, Once, OnceLock,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Runtime},
    time::Instant,
};
use trellis_beanstalk::{FrontendSettings, serve_streams};
use trellis_cluster::{
    DiskThreshold, FatalError, MemberSettings, Seed, Status, testing::MemoryIdentity,
};
use trellis_consensus::{
    ConsensusSettings,
    testing::{MemoryLog, MemoryState},
};
use trellis_http::{ApiSettings, serve_api_streams};
use trellis_node::{
    BootError, BootParts, Environment, Node, NodeSettings, ServingState, WallClock, boot_with,
};
use trellis_push::{
    OutgoingMode, Push, PushMetrics, PushSettings, Transport, UrlPolicy, ZoneRules,
};
use trellis_service::{AccessControl, QueueService};
use trellis_types::NodeId;

use super::{
    disk::SimDisk,
    duplication::DuplicatingTransport,
    net::{CLIENT_HOST, HostId, Net, Port, frontend_stream},
    peer_network::SimNetwork,
};

/// The wall clock time at the start of a run: 2026-01-01, in milliseconds since the Unix epoch.
pub(super) const WALL_START_MS: i64 = 1_767_225_600_000;
/// The most by which the hosts disagree about the offset of a simulated time zone.
pub(super) const ZONE_DISAGREEMENT_S: u32 = 6;

/// With their IDs, the initial members first scrub 15 to 19 s into a run, when the load has begun.
/// The pause between periodic scrubs allows a process only one in most runs.
pub(super) const SCRUB_PERIOD: Duration = Duration::from_secs(60);

/// A node's persistent storage, which outlives its process.
pub(super) struct DataDir {
    pub(super) identity: Arc<MemoryIdentity>,
    pub(super) log: MemoryLog,
    pub(super) state: MemoryState,
    pub(super) disk: Arc<SimDisk>,
}

impl DataDir {
    pub(super) fn empty(node_id: u64) -> Self {
        let log = MemoryLog::new();
        Self {
            identity: Arc::new(MemoryIdentity::new(NodeId(node_id))),
            disk: Arc::new(SimDisk::new(log.clone())),
            log,
            state: MemoryState::new(),
        }
    }

    /// Returns the directory that a restart after a crash would find. Only the first `kept_appends`
    /// unsynced appends survive.
    pub(super) fn after_crash(&self, kept_appends: usize) -> Self {
        let log = self.log.crash_keeping(kept_appends);
        Self {
            identity: self.identity.clone(),
            disk: Arc::new(self.disk.reopen(log.clone())),
            log,
            state: self.state.crash(),
        }
    }
}

impl DataDir {
    /// Returns a copy of the durable contents. The original stays usable.
    pub(super) fn copy(&self) -> Self {
        let log = self.log.copy();
        Self {
            identity: Arc::new(self.identity.copy()),
            disk: Arc::new(self.disk.reopen(log.clone())),
            log,
            state: self.state.crash(),
        }
    }

    /// Gives this directory its own copy of the identity record. [`Self::after_crash`] shares the
    /// record, so later writes to the original would show in it.
    pub(super) fn detach_identity(mut self) -> Self {
        self.identity = Arc::new(self.identity.copy());
        self
    }
}

/// A simulated machine for one node, with or without a running process.
pub(super) struct Host {
    pub(super) name: String,
    /// For a duplicate, the name of the node whose disk was copied to this host.
    pub(super) copy_of: Option<String>,
    /// The name under which the network knows the host, if that is no longer `name`.
    pub(super) moved_to: Option<String>,
    pub(super) id: HostId,
    pub(super) dir: DataDir,
    pub(super) initial_members: Vec<String>,
    pub(super) join: Vec<String>,
    pub(super) rejoin: bool,
    pub(super) node_lease: Duration,
    /// The most by which a cold start advances timers.
    pub(super) max_downtime: Duration,
    /// The job limit of the next process. A real node derives it from its memory.
    pub(super) jobs_max: u64,
    pub(super) body_pool_bytes: usize,
    /// How much faster the monotonic clock runs than simulated time, in parts per million. It may
    /// be negative.
    pub(super) drift_ppm: i64,
    /// How far the wall clock is ahead of simulated time. It may be negative.
    pub(super) wall_offset_ms: Arc<AtomicI64>,
    /// Whether the process is paused, as by `SIGSTOP`.
    pub(super) frozen: bool,
    /// Whether the whole host is paused. Unlike in a freeze, its monotonic clock stands still.
    pub(super) suspended: bool,
    pub(super) process: Option<Process>,
}

/// A node process. Dropping its runtime kills it.
pub(super) struct Process {
    runtime: Runtime,
    /// The simulated time at which the process started, plus the time of all suspensions since.
    started_at_ms: u64,
    clock_start: Instant,
    /// How far the runtime's clock has been advanced since `clock_start`.
    clock_ms: u64,
    /// `None` while the node is booting.
    boot_result: Arc<Mutex<Option<Result<Node, BootError>>>>,
}

thread_local! {
    /// The host whose process is being run, to which a fail-stop is attributed.
    static CURRENT_HOST: Cell<HostId> = const { Cell::new(0) };
    /// The hosts whose processes have fail-stopped and must be killed, each with the reason.
    static FAIL_STOPS: RefCell<Vec<(HostId, String)>> = const { RefCell::new(Vec::new()) };
}

/// Replaces the process exit that follows a fatal error, such as a failed sync. The hook mutes the
/// host at once, so that nothing more is sent before the world kills the process.
pub(super) fn install_fail_stop_hook(net: &Net) {
    let net = net.clone();
    trellis_consensus::set_fail_stop_hook(move |reason| {
        let host = CURRENT_HOST.get();
        net.mute(host);
        FAIL_STOPS.with_borrow_mut(|fail_stops| fail_stops.push((host, reason.to_owned())));
    });
}

/// Treats a panic as a fail-stop, because it ends a real node's process. Tokio would only end the
/// task.
pub(super) fn install_panic_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let fail_stop = (CURRENT_HOST.get(), info.to_string());
            FAIL_STOPS.with_borrow_mut(|fail_stops| fail_stops.push(fail_stop));
            print(info);
        }));
    });
}

/// Attributes the following fail-stops to the clients, until a host runs.
pub(super) fn enter_clients() {
    CURRENT_HOST.set(CLIENT_HOST);
}

/// Returns the fail-stops since the last call.
pub(super) fn take_fail_stops() -> Vec<(HostId, String)> {
    FAIL_STOPS.with_borrow_mut(std::mem::take)
}

impl Host {
    /// Starts a node process on this host. Fails if its runtime cannot be created.
    pub(super) fn start(&mut self, net: &Net, webhooks: Transport) -> Result<(), String> {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .map_err(|error| error.to_string())?;
        net.power_on(self.id, self.network_name());
        let started_at_ms = net.now();
        let clock_start = runtime.block_on(async { Instant::now() });
        let parts = self.boot_parts();
        let (offset, clock) = (self.wall_offset_ms.clone(), net.clone());
        let environment = Environment {
            network: Arc::new(SimNetwork::new(net.clone(), self.id)),
            wall_clock: WallClock::new(move || {
                let now = i64::try_from(clock.now()).unwrap_or(i64::MAX);
                let wall = WALL_START_MS + now + offset.load(Ordering::Relaxed);
                u64::try_from(wall).unwrap_or(0)
            }),
            wrap_transport: DuplicatingTransport::wrap,
        };
        let boot_result = Arc::new(Mutex::new(None));
        let (slot, net, host) = (boot_result.clone(), net.clone(), self.id);
        runtime.spawn(async move {
            let node = boot_with(environment, parts).await;
            if let Ok(node) = &node {
                serve_managed(node, &net, host, webhooks);
                tokio::spawn(serve_beanstalk(node.clone(), net, host));
            }
            *slot.lock() = Some(node);
        });
        self.frozen = false;
        self.process = Some(Process {
            runtime,
            started_at_ms,
            clock_start,
            clock_ms: 0,
            boot_result,
        });
        Ok(())
    }

    fn network_name(&self) -> &str {
        self.moved_to.as_ref().unwrap_or(&self.name)
    }

    fn boot_parts(&self) -> BootParts<MemoryLog> {
        let seed = |name: &String| Seed {
            name: name.clone(),
            address: address(name),
        };
        BootParts {
            identity: self.dir.identity.clone(),
            log: self.dir.log.clone(),
            state: Arc::new(self.dir.state.clone()),
            disk: self.dir.disk.clone(),
            settings: NodeSettings {
                node_lease: self.node_lease,
                max_downtime: self.max_downtime,
                body_pool_bytes: self.body_pool_bytes,
                // Shorter than the time for which some workers keep a job.
                drain_timeout: Duration::from_secs(2),
                ..NodeSettings::default()
            },
            consensus: ConsensusSettings::default(),
            members: MemberSettings {
                name: self.copy_of.as_ref().unwrap_or(&self.name).clone(),
                // On loopback, the node would admit everyone.
                listen: SocketAddr::from(([0, 0, 0, 0], 11_301)),
                address: address(self.network_name()),
                initial_members: self.initial_members.iter().map(seed).collect(),
                join: self.join.iter().map(|name| address(name)).collect(),
                rejoin: self.rejoin,
                disk_threshold: DiskThreshold::default(),
                jobs_max: self.jobs_max,
                default_messages_max: 0,
                slow_node_delay: trellis_node::cluster::SLOW_NODE_DELAY_DEFAULT,
                scrub_period: SCRUB_PERIOD,
            },
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    /// Runs the process up to the simulated time `now`, adjusted for its clock drift. Does nothing
    /// while it is frozen or suspended.
    pub(super) fn step(&mut self, now: u64) {
        if self.suspended
            && let Some(process) = &mut self.process
        {
            process.started_at_ms += 1;
        }
        if self.frozen || self.suspended {
            return;
        }
        let clock_ms = {
            let Some(process) = &self.process else { return };
            let elapsed = now.saturating_sub(process.started_at_ms);
            let drift = i64::try_from(elapsed).unwrap_or(i64::MAX) * self.drift_ppm / 1_000_000;
            elapsed.saturating_add_signed(drift)
        };
        CURRENT_HOST.set(self.id);
        if let Some(process) = &mut self.process
            && clock_ms > process.clock_ms
        {
            process.clock_ms = clock_ms;
            let until = process.clock_start + Duration::from_millis(clock_ms);
            process
                .runtime
                .block_on(async { tokio::time::sleep_until(until).await });
        }
    }

    /// Resumes a frozen process. Its clock jumps over the pause, so overdue timers fire together.
    pub(super) fn thaw(&mut self, now: u64) {
        if !std::mem::take(&mut self.frozen) {
            return;
        }
        CURRENT_HOST.set(self.id);
        if let Some(process) = &mut self.process {
            let jump = now
                .saturating_sub(process.started_at_ms)
                .saturating_sub(process.clock_ms);
            if jump > 1 {
                process.clock_ms += jump - 1;
                let jump = Duration::from_millis(jump - 1);
                process
                    .runtime
                    .block_on(async { tokio::time::advance(jump).await });
            }
        }
    }

    /// Kills the process. Of its unsynced log appends, only the first `kept_appends` survive. If
    /// the host stays powered, its kernel resets the open connections.
    pub(super) fn kill(&mut self, net: &Net, stays_powered: bool, kept_appends: usize) {
        let Some(process) = self.process.take() else {
            return;
        };
        net.on_process_exit(self.id, stays_powered);
        CURRENT_HOST.set(self.id);
        drop(process);
        self.frozen = false;
        self.dir = self.dir.after_crash(kept_appends);
        // Ignore fail-stops that dropping the runtime has caused.
        FAIL_STOPS.with_borrow_mut(|fail_stops| fail_stops.retain(|(host, _)| *host != self.id));
    }

    /// Returns the node once it has booted.
    pub(super) fn node(&self) -> Option<Node> {
        let boot_result = self.process.as_ref()?.boot_result.lock();
        boot_result.as_ref()?.as_ref().ok().cloned()
    }

    /// Returns the error if the node has failed to boot.
    pub(super) fn boot_error(&self) -> Option<String> {
        let boot_result = self.process.as_ref()?.boot_result.lock();
        Some(boot_result.as_ref()?.as_ref().err()?.to_string())
    }

    /// Returns the error with which a real process would exit now, if there is one.
    pub(super) fn stop_reason(&self) -> Option<FatalError> {
        self.with_node(|node| node.cluster().stopped().now_or_never())?
    }

    /// Returns the node's status, or `None` unless it has booted.
    pub(super) fn status(&self) -> Option<Status> {
        self.with_node(|node| node.cluster().status())
    }

    /// Calls `read` under the node's own monotonic clock. Returns `None` unless it has booted.
    pub(super) fn with_node<T>(&self, read: impl FnOnce(&Node) -> T) -> Option<T> {
        let node = self.node()?;
        let _runtime_guard = self.process.as_ref()?.runtime.enter();
        Some(read(&node))
    }

    /// Returns whether the process is not frozen and its health check reports it as ready.
    pub(super) fn is_ready(&self) -> bool {
        let Some((node, process)) = self.node().zip(self.process.as_ref()) else {
            return false;
        };
        let _runtime_guard = process.runtime.enter();
        !self.frozen && node.cluster().health().ready
    }

    /// Spawns a task on the node's runtime. Does nothing unless the node has booted.
    pub(super) fn spawn<F>(&self, task: impl FnOnce(Node) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if let Some((node, process)) = self.node().zip(self.process.as_ref()) {
            process.runtime.spawn(task(node));
        }
    }
}

/// Returns the peer address of the node called `name`.
pub(super) fn address(name: &str) -> String {
    format!("{name}:11301")
}

/// Starts the HTTP API, webhooks, schedules and SQS move tasks.
fn serve_managed(node: &Node, net: &Net, host: HostId, webhooks: Transport) {
    let settings = PushSettings {
        url_policy: UrlPolicy::new("127.0.0.1/32".parse().into_iter().collect()),
        default_zone: "UTC".to_owned(),
        zone_rules: ZoneRules::with_offsets(move |zone| {
            let offset_s: u32 = zone.strip_prefix("Simulated/")?.parse().ok()?;
            Some((offset_s + host % 3 * ZONE_DISAGREEMENT_S / 2).cast_signed())
        }),
        webhooks_max: 2_000,
        webhook_bytes: 128 << 20,
        schedule_updates_max: 256,
    };
    let push = Push::start_with_transport(
        Some(webhooks),
        node.clone(),
        settings,
        PushMetrics::default(),
    );
    let settings = ApiSettings {
        capacity: Default::default(),
        access: AccessControl::default(),
        push: Arc::new(OnceLock::from(push.clone())),
        hosts: Vec::new(),
        price_per_million: None,
        sqs: Default::default(),
    };
    let groups = node.groups().clone();
    let node = Arc::new(OnceLock::from(node.clone()));
    let service = QueueService::new(node.clone(), settings.push.clone(), None, settings.capacity);
    groups.set_peer_api(Arc::new(service.clone()));
    tokio::spawn(trellis_service::review_failed_jobs(service.local().clone()));
    tokio::spawn(trellis_sqs::run_move_tasks(service.local().clone()));
    tokio::spawn(serve_api_streams(
        net.listen(host, Port::Api),
        node,
        settings,
    ));
    // Acts as an operator who runs `trellis outgoing resume` after a restore, and retries until it
    // succeeds.
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(2)).await;
            if push.outgoing() == OutgoingMode::Restored {
                drop(push.set_paused(false).await);
            }
        }
    });
}

/// Runs the beanstalkd frontend, and keeps its port open only while the node is serving clients.
async fn serve_beanstalk(node: Node, net: Net, host: HostId) {
    let mut serving_state = node.serving_state();
    let (streams, incoming) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(serve_streams(
        FrontendSettings::new(Vec::new()),
        node.clone(),
        incoming,
    ));
    loop {
        let state = serving_state.borrow_and_update().clone();
        if !matches!(state, ServingState::Open { .. }) {
            if serving_state.changed().await.is_err() {
                return;
            }
            continue;
        }
        let mut listener = net.listen(host, Port::Clients);
        loop {
            tokio::select! {
                biased;
                changed = serving_state.changed() => {
                    net.close_port(host, Port::Clients);
                    if changed.is_err() {
                        return;
                    }
                    break;
                }
                socket = listener.recv() => {
                    let Some(socket) = socket else { return };
                    if streams.send(frontend_stream(socket)).is_err() {
                        return;
                    }
                }
            }
        }
    }
}
