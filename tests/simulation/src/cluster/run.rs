//! Runs one seed: bootstraps a cluster, injects faults under load, waits for recovery, and checks
//! the history.

use std::{
    fs::File,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use trellis_checker::{
    check,
    history::{
        self, Header, Progress, Record, Requirements, TimeBounds, VERSION, managed::ManagedLoad,
    },
    workload::Profile,
};
use trellis_node::NodeSettings;
use trellis_testkit::recording::{
    self, Environment as _,
    managed::{COMPLETION_TIMEOUT, Load},
};

use super::{
    clients::{ClientContext, client_context, node_names},
    clocks, damage, deposed_leader, duplication,
    lasting::LastingFault,
    logging,
    nemesis::Nemesis,
    net::Net,
    old_data,
    outcome::Outcome,
    proxy,
    recovery::{RECOVERY_TIMEOUT_MS, all_are_voters, all_converged, all_ready},
    schedule::{self, Injected},
    shards, stranger,
    variant::{RunKind, Variant},
    world::World,
};

/// How long the initial members may take to become ready.
const BOOTSTRAP_TIMEOUT_MS: u64 = 30_000;

/// For this long after recovery, a put may still be refused, or the checker may excuse a takeover.
const SETTLING_MS: u64 = 10_000;

/// How long the clients may take to receive their outstanding replies after the load stops.
const LAST_REPLIES_TIMEOUT_MS: u64 = 20_000;

/// How long it may take to reserve and delete all remaining jobs.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The time after which an unreachable node's sessions end. It is short, so that many faults
/// outlast it.
const NODE_LEASE: Duration = Duration::from_secs(4);

/// If the clients have received too few replies, the fault phase is extended up to this multiple of
/// its planned duration.
const FAULT_PHASE_FACTOR_MAX: u64 = 3;

/// The factor by which the fault phase is lengthened if it runs a schedule of overlapping faults. A
/// schedule's events are further apart than the faults of other runs.
const SCHEDULE_TIME_FACTOR: u64 = 3;

/// In some seeds, the managed load continues for up to this long after recovery. A consumer's
/// timeouts and crashes must then count as failures again.
const HEALTHY_PHASE_MS: u64 = 20_000;

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct RunConfig {
    /// Determines the cluster size, the workload and the faults.
    pub seed: u64,
    /// How long random faults are injected, in simulated seconds.
    pub seconds: u64,
    /// The commit under test, which is recorded in the history.
    pub commit: String,
    /// The kind of run, if it is not the one that the seed selects.
    pub forced: Option<RunKind>,
}

impl RunConfig {
    fn variant(&self) -> Variant {
        Variant::forced(self.seed, self.forced)
    }

    fn has_schedule(&self) -> bool {
        self.variant().has_schedule
    }

    fn has_clock_faults(&self) -> bool {
        self.variant().has_clock_faults
    }

    fn is_sharded(&self) -> bool {
        self.forced == Some(RunKind::Shards)
    }
}

/// Runs one seed and writes its history to `history_path`. Returns an error if the run cannot be
/// set up, or the history cannot be written or read.
///
/// Call this only once per process. The fail-stop hook is global, and only a new process repeats
/// the same random numbers.
pub fn run_seed(config: &RunConfig, history_path: &Path) -> Result<Outcome, String> {
    let describe_error = |error: std::io::Error| format!("{}: {error}", history_path.display());
    logging::init();
    trellis_consensus::run_blocking_inline();
    let seed = config.seed;
    let variant = config.variant();
    let (node_count, earlier_level) = (variant.nodes, variant.earlier_level);
    let mut profile = workload_profile(variant.profile)?;
    let (mut node_lease, mut scenarios) = (NODE_LEASE, 6);
    if config.has_schedule() {
        // A fault schedule adds a writer on each node, so reduce the other load. Use the default
        // node lease, because the checker's time limits for a schedule assume it.
        (profile.clients, profile.think_time_ms, scenarios) = (6, 400, 2);
        node_lease = NodeSettings::default().node_lease;
    }
    if config.is_sharded() {
        // Six nodes and a long run take enough CPU time without the full managed load.
        scenarios = 2;
    }
    let mut header = Header {
        version: VERSION,
        suite: "sim".to_owned(),
        seed,
        commit: config.commit.clone(),
        profile: profile.name.clone(),
        bounds: TimeBounds {
            lease_ms: u64::try_from(node_lease.as_millis()).unwrap_or(u64::MAX),
            // A cold start can overestimate the downtime by the 250 ms of drift that a clock
            // checkpoint ignores.
            early_ms: 400,
            late_ms: 1_000,
        },
        requirements: Requirements {
            acknowledged: acknowledged_min(config),
            faults: (config.seconds / 10).max(1),
            finals: node_count as u64,
        },
        local_reads: false,
        groups: Vec::new(),
        probe_tubes: None,
        managed: variant.has_managed_load.then_some(ManagedLoad {
            concurrency: scenarios,
            all_faults_known: true,
        }),
        progress: Some(Progress {
            members: node_names(node_count),
            latency_ms: 100,
            // Recovery takes no time in the simulation: a healthy link has unlimited bandwidth, and
            // a process starts at once.
            recovery_ms: 0,
        }),
    };
    if config.has_clock_faults() {
        clocks::adapt_header(&mut header);
    }
    if config.is_sharded() {
        shards::adapt_header(&mut header, &profile);
    }
    let load = Load::new(&header, node_count);
    let out = File::create(history_path).map_err(describe_error)?;
    let net = Net::new(seed);
    // The proxy serves only one shard.
    let uses_proxy = !config.is_sharded();
    let clients = client_context(node_count, uses_proxy, &net, profile, Box::new(out), header);
    let mut world = World::new(seed, net, clients.clone(), node_lease)?;
    if config.is_sharded() {
        shards::divide_hosts(&mut world);
    }
    if variant.has_tiny_body_pool {
        for host in &mut world.hosts {
            host.body_pool_bytes = 32 * 1024;
        }
    }
    if let Some(level) = earlier_level {
        world.install_at_level(level).map_err(describe_error)?;
    }
    let proxy = proxy::start(&world);
    let mut injected = Injected::default();
    let complete = if config.has_clock_faults() {
        injected.fault_counts = clocks::run(&mut world, seed);
        true
    } else {
        run_phases(config, &mut world, &load, &mut injected)
    };
    clients.recorder.finish().map_err(describe_error)?;
    let verdict = if complete {
        let records = history::read_file(history_path).map_err(describe_error)?;
        let mut verdict = check(records).map_err(|error| error.to_string())?;
        if !config.has_schedule() && !config.has_clock_faults() && !config.is_sharded() {
            let lasting = LastingFault::for_seed(seed);
            let unjudged = lasting.and_then(|fault| fault.missing_judgment(&verdict.coverage));
            verdict.unmet_requirements.extend(unjudged);
        }
        Some(verdict)
    } else {
        None
    };
    Ok(Outcome {
        seed,
        violations: std::mem::take(&mut world.violations),
        verdict,
        simulated_ms: world.now,
        nodes: world.hosts.len(),
        faults: injected.fault_counts,
        transitions: logging::take_transitions(),
        batched_webhooks: clients.environment.receivers.batched(),
        moved_sessions: proxy.metrics().moved_sessions(),
        reused_connections: proxy.metrics().reused_connections(),
        early_replies: proxy.metrics().early_replies(),
    })
}

/// Returns the number of acknowledged operations below which a run is inconclusive.
fn acknowledged_min(config: &RunConfig) -> u64 {
    (config.seconds * 10).max(1)
}

fn workload_profile(name: &str) -> Result<Profile, String> {
    let named = Profile::named(name).map_err(|error| error.to_string())?;
    Ok(Profile {
        clients: named.clients.min(12),
        body_bytes: named.body_bytes.min(20_000),
        think_time_ms: named.think_time_ms.max(120),
        ..named
    })
}

/// Runs the phases in order: bootstrap, faults under load, recovery, draining, and reading the
/// final states. Returns false if the run was aborted.
fn run_phases(
    config: &RunConfig,
    world: &mut World,
    load: &Arc<Load>,
    injected: &mut Injected,
) -> bool {
    let variant = config.variant();
    if variant.earlier_level.is_some() {
        old_data::start(world, config.seed);
    }
    for index in 0..world.hosts.len() {
        world.start(index);
    }
    if !world.run_until(BOOTSTRAP_TIMEOUT_MS, all_ready) {
        return abort_run(world, "no cluster has formed");
    }
    if config.is_sharded() && !shards::join_clusters(world) {
        return abort_run(world, "the two shards have not joined");
    }
    let refusals = stranger::start(world, config.seed);
    old_data::schedule_finish(world);

    if variant.has_deposed_leader {
        deposed_leader::run(world);
    }
    let clients = world.clients.clone();
    let running_clients = Arc::new(AtomicU32::new(clients.workload.clients()));
    for client in 0..clients.workload.clients() {
        let (client_task, running_clients) = (
            recording::run_client(clients.clone(), client),
            running_clients.clone(),
        );
        world.spawn_client(async move {
            client_task.await;
            running_clients.fetch_sub(1, Ordering::Relaxed);
        });
    }
    for node in 0..clients.nodes.len() {
        world.spawn_client(recording::keep_tubes_alive(clients.clone(), node));
    }
    world.spawn_client(run_long_jobs(clients.clone(), world.node_lease));
    let scenarios = world.spawn_client(load.clone().run(clients.clone()));
    duplication::set_duplication_rate(
        config.seed,
        if variant.duplicates_messages { 10 } else { 0 },
    );
    let damage = variant.has_damaged_leader.then(|| damage::run(world));
    *injected = if config.has_schedule() {
        let end = world.now + config.seconds * 1_000 * SCHEDULE_TIME_FACTOR;
        schedule::run(world, config.seed, end, &report_dead_letter_incidents)
    } else if config.is_sharded() {
        shards::run(world, config.seed)
    } else {
        run_nemesis(config, world)
    };
    let damage_count = damage.flatten().map(|number| (number, 1));
    injected.fault_counts.extend(damage_count);
    let extra_host = injected.extra_host;
    duplication::set_duplication_rate(config.seed, 0);
    if !world.run_until(RECOVERY_TIMEOUT_MS, |world| {
        // A sharded run changes no members.
        all_ready(world) && (config.is_sharded() || all_are_voters(world, extra_host))
    }) {
        return abort_run(world, "not all nodes have recovered");
    }

    let settled_at = world.now + SETTLING_MS;
    clients.stopped.store(true, Ordering::Relaxed);
    if variant.has_healthy_phase {
        world.run_until(HEALTHY_PHASE_MS, |world| {
            report_dead_letter_incidents(world);
            scenarios.is_finished()
        });
    }
    load.stop();
    if !world.run_until(LAST_REPLIES_TIMEOUT_MS, |_| {
        running_clients.load(Ordering::Relaxed) == 0
    }) {
        return abort_run(world, "a client has not received its last reply");
    }
    // This follows the faults, because a node that has recovered must keep its jobs again.
    world.run_until(settled_at.saturating_sub(world.now), |_| false);
    let rivals = world.spawn_client(recording::run_rivals(clients.clone()));
    if world.join(LAST_REPLIES_TIMEOUT_MS, rivals) != Some(Some(())) {
        return abort_run(world, "the recovered cluster does not serve a worker");
    }
    let drain = world.spawn_client(recording::drain(clients.clone(), DRAIN_TIMEOUT));
    let timeout_ms = u64::try_from(DRAIN_TIMEOUT.as_millis()).unwrap_or(u64::MAX) * 2;
    if world.join(timeout_ms, drain).is_none() {
        return abort_run(world, "the drain phase does not finish");
    }
    // The checker reports scenarios that do not complete.
    world.run_until(COMPLETION_TIMEOUT.as_secs() * 1_000, |_| {
        scenarios.is_finished()
    });
    scenarios.abort();
    if !world.run_until(RECOVERY_TIMEOUT_MS, |world| world.is_at_highest_level()) {
        return abort_run(
            world,
            "the cluster does not reach the highest feature level",
        );
    }
    if !world.run_until(10_000, all_converged) {
        return abort_run(world, "the nodes do not converge");
    }
    if refusals.load(Ordering::Relaxed) == 0 {
        return abort_run(world, "no node has refused the stranger");
    }
    record_final_states(world)
}

/// Runs the workers of long jobs once the upgrade is finished. Earlier levels keep a reservation
/// only for the node lease.
async fn run_long_jobs(clients: Arc<ClientContext>, node_lease: Duration) {
    while !clients.environment.is_at_highest_level() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    recording::run_long_jobs(clients, node_lease).await;
}

/// Injects the long-lasting fault that the seed selects, if any, and then random faults. Repairs
/// all faults before it returns.
fn run_nemesis(config: &RunConfig, world: &mut World) -> Injected {
    let (variant, clients) = (config.variant(), world.clients.clone());
    let lasting = LastingFault::for_seed(config.seed).and_then(|fault| fault.run(world));
    let mut injector = Nemesis::new(config.seed, variant.has_single_faults, world.now);
    injector
        .fault_counts
        .extend(lasting.map(|number| (number, 1)));
    if variant.has_single_faults {
        // Keep writing, so that a put is in flight whenever the proxy fails over from a paused
        // node.
        let writers = 2 * clients.nodes.len() as u32;
        let time = Duration::from_secs(config.seconds);
        world.spawn_client(recording::run_paced_writers(clients.clone(), writers, time));
    }
    let start = world.now;
    let end = start + config.seconds * 1_000;
    // A run that had no majority for most of the time would be inconclusive, so the fault phase is
    // extended while there are too few replies.
    let end_max = start + config.seconds * 1_000 * FAULT_PHASE_FACTOR_MAX;
    let too_few_replies =
        || clients.reply_count.load(Ordering::Relaxed) < 2 * acknowledged_min(config);
    while (world.now < end || (world.now < end_max && too_few_replies()))
        && world.violations.is_empty()
    {
        injector.tick(world);
        report_dead_letter_incidents(world);
        world.tick();
    }
    injector.heal_all(world);
    Injected {
        extra_host: injector.extra_host(),
        fault_counts: injector.fault_counts,
    }
}

/// Every 500 ms, makes one node report an incident of a dead-letter queue, as a slow reader would.
/// The history does not record these, so the checker still requires that the timeouts of all other
/// queues count as failures.
fn report_dead_letter_incidents(world: &World) {
    if !world.now.is_multiple_of(500) {
        return;
    }
    let host = &world.hosts[(world.now / 500) as usize % world.hosts.len()];
    host.spawn(|node| async move {
        let queue = node.data_plane().with_machine(|machine| {
            let mut names = machine.queues().map(|(name, _)| name.clone());
            names.find(|name| name.as_str().ends_with(".dead"))
        });
        if let Some(queue) = queue.flatten() {
            node.data_plane().report_queue_incident(&queue);
        }
    });
}

/// Reads each initial member's final state through its client port, and writes it to the history.
fn record_final_states(world: &mut World) -> bool {
    let clients = world.clients.clone();
    // Read the nodes concurrently, because one takes many simulated seconds.
    let mut reads = Vec::new();
    for node in 0..clients.nodes.len() {
        let clients = clients.clone();
        reads.push(world.spawn_client(async move {
            recording::final_state(&clients, node, Duration::from_secs(20)).await
        }));
    }
    for read in reads {
        match world.join(120_000, read) {
            Some(Ok(state)) => clients.recorder.write(&Record::Final(state)),
            Some(Err(message)) => return abort_run(world, &message),
            None => return abort_run(world, "reading the final state does not finish"),
        }
    }
    true
}

/// Records `reason` and the state of all nodes as a violation. Returns false for the caller to pass
/// on.
fn abort_run(world: &mut World, reason: &str) -> bool {
    world.abort(reason);
    false
}
