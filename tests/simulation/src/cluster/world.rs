//! The main loop of the simulation. It advances the network, the hosts and the clients, and watches
//! the nodes for violations.
//!
//! Hosts are identified by their index in [`World::hosts`]. The initial members come first,
//! followed by any extra node and duplicates.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use futures::FutureExt as _;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
    time::Instant,
};
use trellis_checker::history::{FaultStage, NodeEvent, Record};
use trellis_cluster::FatalError;
use trellis_node::NodeSettings;
use trellis_queue::{FEATURE_LEVEL, SERVING_LEVEL};
use trellis_testkit::recording::Environment as _;
use trellis_types::Timestamp;

use super::{
    clients::ClientContext,
    host::{self, DataDir, Host},
    logging,
    net::{CLIENT_HOST, CLIENT_HOST_NAME, HostId, Net},
};

/// How often the nodes' pending state changes become durable (design 10.1).
const WINDOW_INTERVAL_MS: u64 = 200;

/// How often each node's status is checked and recorded in the history.
const SAMPLE_INTERVAL_MS: u64 = 500;

/// All hosts and the simulated time. Each tick advances the time by one millisecond and runs the
/// hosts one after another, then the clients.
pub(super) struct World {
    pub(super) net: Net,
    pub(super) hosts: Vec<Host>,
    pub(super) clients: Arc<ClientContext>,
    /// The simulated time in milliseconds.
    pub(super) now: u64,
    /// Descriptions of the violations that were found outside the checker, such as an unexpected
    /// stop of a node.
    pub(super) violations: Vec<String>,
    /// The injected faults because of which a host's process may stop by itself.
    stop_causes: BTreeSet<(HostId, StopCause)>,
    /// The hosts that rejoin with an empty disk when they find that they were removed.
    pub(super) may_be_removed: BTreeSet<HostId>,
    /// The time from which an operator tries to finish the upgrade.
    pub(super) finishes_upgrade_at: Option<u64>,
    pub(super) random: StdRng,
    client_runtime: Runtime,
    client_clock_start: Instant,
    last_node_number: u64,
    pub(super) node_lease: Duration,
}

/// An injected fault that excuses one kind of stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StopCause {
    /// Excuses a fail-stop.
    FailedDisk,
    /// Excuses that the node's peers reject it. Its disk is stale, or a copy of another.
    ForeignDisk,
    /// Excuses that the node stops because it was removed.
    Removal,
}

impl StopCause {
    /// Whether this fault explains that a node stops with `reason`, which is no fail-stop.
    pub(super) fn explains(self, reason: &FatalError) -> bool {
        match self {
            Self::FailedDisk => false,
            Self::ForeignDisk => matches!(reason, FatalError::Hello(_)),
            Self::Removal => reason.is_removal(),
        }
    }
}

/// A fail-stop whose reason contains one of these is a violation, even if the disk has failed.
const FORBIDDEN_STOP_REASONS: [&str; 2] = ["panic", "internal error"];

impl World {
    pub(super) fn new(
        seed: u64,
        net: Net,
        clients: Arc<ClientContext>,
        node_lease: Duration,
    ) -> Result<Self, String> {
        let client_runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .map_err(|error| error.to_string())?;
        let client_clock_start = client_runtime.block_on(async { Instant::now() });
        net.power_on(CLIENT_HOST, CLIENT_HOST_NAME);
        host::install_fail_stop_hook(&net);
        host::install_panic_hook();
        let mut world = Self {
            net,
            hosts: Vec::new(),
            clients,
            now: 0,
            violations: Vec::new(),
            stop_causes: BTreeSet::new(),
            may_be_removed: BTreeSet::new(),
            finishes_upgrade_at: None,
            random: StdRng::seed_from_u64(seed ^ 0x776f_726c_6400),
            client_runtime,
            client_clock_start,
            last_node_number: 0,
            node_lease,
        };
        let names = world.clients.nodes.clone();
        for name in &names {
            world.add_host(name, names.clone(), Vec::new());
        }
        Ok(world)
    }

    /// Adds a host with an empty disk and slightly inaccurate clocks, and returns its index. It
    /// does not start a process.
    pub(super) fn add_host(
        &mut self,
        name: &str,
        initial_members: Vec<String>,
        join: Vec<String>,
    ) -> usize {
        let node_id = self.new_node_id();
        let drift_ppm = self.random.random_range(-300..=300);
        let wall_offset_ms = self.random.random_range(-100..=100);
        let host_id = HostId::try_from(self.hosts.len()).unwrap_or(0) + 1;
        self.hosts.push(Host {
            name: name.to_owned(),
            copy_of: None,
            moved_to: None,
            id: host_id,
            dir: DataDir::empty(node_id),
            initial_members,
            join,
            rejoin: false,
            node_lease: self.node_lease,
            max_downtime: NodeSettings::default().max_downtime,
            jobs_max: trellis_types::limits::JOBS_MAX_DEFAULT,
            body_pool_bytes: NodeSettings::default().body_pool_bytes,
            drift_ppm,
            wall_offset_ms: Arc::new(AtomicI64::new(wall_offset_ms)),
            frozen: false,
            suspended: false,
            process: None,
        });
        self.hosts.len() - 1
    }

    /// Adds a host with a copy of another host's disk, and returns its index. It does not start a
    /// process.
    pub(super) fn add_duplicate(&mut self, original_index: usize) -> usize {
        let name = format!("copy-{}", self.hosts.len());
        let index = self.add_host(&name, self.clients.nodes.clone(), Vec::new());
        let original = &self.hosts[original_index];
        let (dir, name) = (original.dir.copy(), original.name.clone());
        self.hosts[index].dir = dir;
        self.hosts[index].copy_of = Some(name);
        self.allow_stop(index, StopCause::ForeignDisk);
        index
    }

    pub(super) fn allow_stop(&mut self, index: usize, cause: StopCause) {
        self.stop_causes.insert((self.hosts[index].id, cause));
    }

    /// Makes any further stop of the host's process a violation.
    pub(super) fn forbid_stop(&mut self, index: usize) {
        let id = self.hosts[index].id;
        self.stop_causes.retain(|(host, _)| *host != id);
    }

    fn may_stop(&self, index: usize, cause: StopCause) -> bool {
        self.stop_causes.contains(&(self.hosts[index].id, cause))
    }

    fn new_node_id(&mut self) -> u64 {
        self.last_node_number += 1;
        0xA000 + self.last_node_number
    }

    /// Replaces the host's disk with an empty one, which has a new node ID. The host must have no
    /// process.
    pub(super) fn wipe(&mut self, index: usize) {
        let node_id = self.new_node_id();
        self.hosts[index].dir = DataDir::empty(node_id);
    }

    /// Starts the host's process, unless it already has one.
    pub(super) fn start(&mut self, host: usize) {
        let host = &mut self.hosts[host];
        if host.process.is_some() {
            return;
        }
        if let Err(message) = host.start(&self.net, self.clients.environment.receivers.transport())
        {
            self.violations.push(message);
        }
        let name = host.name.clone();
        self.record_node_event(&name, NodeEvent::Started);
    }

    /// Kills the host's process, if it has one. Of its unsynced appends, only the first
    /// `kept_appends` survive.
    pub(super) fn kill(&mut self, host: usize, stays_powered: bool, kept_appends: usize) {
        self.check_stop(host);
        let net = self.net.clone();
        let host = &mut self.hosts[host];
        if host.process.is_none() {
            return;
        }
        host.kill(&net, stays_powered, kept_appends);
        let name = host.name.clone();
        self.record_node_event(&name, NodeEvent::Killed);
    }

    /// Records a violation if the host's process has failed to boot, or has stopped for a reason
    /// that no fault explains. Every process passes this check when it is killed.
    fn check_stop(&mut self, index: usize) {
        let host = &self.hosts[index];
        if let Some(error) = host.boot_error() {
            let message = format!("{} does not start: {error}", host.name);
            self.violations.push(message);
        } else if let Some(reason) = host.stop_reason() {
            let mut causes = self.stop_causes.iter();
            let is_expected = causes.any(|(id, cause)| *id == host.id && cause.explains(&reason))
                || (self.may_be_removed.contains(&host.id) && reason.is_removal());
            if !is_expected {
                let message = format!("{} stops: {reason}", host.name);
                self.violations.push(message);
            }
        }
    }

    fn record_node_event(&self, node: &str, event: NodeEvent) {
        self.clients.recorder.write(&Record::Node {
            t: self.clients.now(),
            node: node.to_owned(),
            event,
        });
    }

    /// Makes all further syncs of the host's log fail, and allows its process to stop.
    pub(super) fn fail_disk(&mut self, index: usize) {
        self.hosts[index].dir.log.fail_syncs();
        self.allow_stop(index, StopCause::FailedDisk);
        let name = self.hosts[index].name.clone();
        self.record_node_event(&name, NodeEvent::DiskFailed);
    }

    /// Writes a fault event and the names of the affected hosts to the history.
    pub(super) fn record_fault(
        &self,
        fault: u32,
        label: &str,
        hosts: &[usize],
        stage: FaultStage,
        took_effect: bool,
    ) {
        self.clients.recorder.write(&Record::Nemesis {
            t: self.clients.now(),
            fault,
            what: label.to_owned(),
            nodes: hosts
                .iter()
                .map(|index| self.hosts[*index].name.clone())
                .collect(),
            stage,
            effect: took_effect,
        });
    }

    /// Spawns a task on the clients' runtime.
    pub(super) fn spawn_client<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.client_runtime.spawn(task)
    }

    /// Runs until a client task has finished, for at most `timeout_ms`, and returns its result.
    pub(super) fn join<T>(&mut self, timeout_ms: u64, task: JoinHandle<T>) -> Option<T> {
        self.run_until(timeout_ms, |_| task.is_finished());
        task.now_or_never()?.ok()
    }

    /// Advances the simulation by one millisecond.
    pub(super) fn tick(&mut self) {
        self.now += 1;
        self.net.advance(self.now);
        for index in 0..self.hosts.len() {
            logging::set_position(self.now, index);
            self.hosts[index].step(self.now);
            self.kill_fail_stopped();
        }
        host::enter_clients();
        let until = self.client_clock_start + Duration::from_millis(self.now);
        self.client_runtime
            .block_on(async { tokio::time::sleep_until(until).await });
        self.kill_fail_stopped();
        if self.now.is_multiple_of(WINDOW_INTERVAL_MS) {
            // Write the pending windows, then hold back new ones until the next interval.
            for host in &self.hosts {
                host.dir.state.hold_windows(false);
                host.dir.state.hold_windows(true);
            }
        }
        if self.now.is_multiple_of(SAMPLE_INTERVAL_MS) {
            self.sample_nodes();
            self.invite_waiting_nodes();
            self.finish_upgrade();
        }
    }

    /// Runs until `condition` holds, for at most `timeout_ms`. Returns whether it holds.
    pub(super) fn run_until(
        &mut self,
        timeout_ms: u64,
        mut condition: impl FnMut(&mut Self) -> bool,
    ) -> bool {
        let deadline = self.now + timeout_ms;
        while self.now < deadline {
            // Evaluating the condition costs more than an idle tick, so it is done only every 10
            // ms.
            if self.now.is_multiple_of(10) && condition(self) {
                return true;
            }
            self.tick();
        }
        condition(self)
    }

    /// Acts as an operator who repeats `trellis upgrade finish` on random nodes until it works.
    fn finish_upgrade(&mut self) {
        let is_due = self.finishes_upgrade_at.is_some_and(|at| at <= self.now);
        if is_due && !self.is_at_highest_level() {
            let host = self.random.random_range(0..self.hosts.len());
            // The node refuses while a member is down.
            self.hosts[host].spawn(|node| async move {
                drop(node.cluster().finish_upgrade().await);
            });
        }
    }

    pub(super) fn is_at_highest_level(&self) -> bool {
        self.clients.environment.is_at_highest_level()
    }

    /// Acts as an operator who repeats `trellis member add` for each added or removed node until it
    /// has joined. The other members must be admitted without that.
    fn invite_waiting_nodes(&self) {
        for (index, added) in self.hosts.iter().enumerate() {
            let is_new =
                index >= self.clients.nodes.len() || self.may_be_removed.contains(&added.id);
            if !is_new || added.join.is_empty() || added.frozen || added.suspended {
                continue;
            }
            let is_waiting = added
                .status()
                .is_some_and(|status| status.stage == "forming");
            if is_waiting && let Some(leader) = self.leader() {
                let address = host::address(&added.name);
                self.hosts[leader].spawn(|node| async move {
                    drop(node.cluster().add_member(&address).await);
                });
            }
        }
    }

    /// Kills the processes that have fail-stopped, and records each unexpected stop as a violation.
    fn kill_fail_stopped(&mut self) {
        for (host_id, reason) in host::take_fail_stops() {
            let Some(index) = self.hosts.iter().position(|host| host.id == host_id) else {
                self.violations.push(format!("a client stopped: {reason}"));
                continue;
            };
            let expected = self.may_stop(index, StopCause::FailedDisk);
            if !expected
                || FORBIDDEN_STOP_REASONS
                    .iter()
                    .any(|forbidden| reason.contains(forbidden))
            {
                let name = &self.hosts[index].name;
                self.violations.push(format!("{name} stopped: {reason}"));
            }
            self.kill(index, true, 0);
        }
    }

    /// Records the applied index, digest and readiness of the running nodes, except duplicates, in
    /// the history. Also checks their status for violations, and kills processes that have stopped
    /// or failed to boot.
    fn sample_nodes(&mut self) {
        for index in 0..self.hosts.len() {
            let host = &self.hosts[index];
            if host.boot_error().is_some() {
                self.kill(index, true, 0);
                continue;
            }
            let status = if host.frozen || host.suspended {
                None
            } else {
                host.status()
            };
            let is_ready = status.as_ref().is_some_and(|status| status.ready);
            self.clients.set_ready(index, is_ready);
            let Some(status) = status else {
                continue;
            };
            if status.doors_open && host.copy_of.is_some() {
                let message = format!(
                    "{} accepts clients although it is a copy of {}",
                    host.name, status.name
                );
                self.violations.push(message);
            }
            if status.doors_open && status.feature_level < SERVING_LEVEL {
                let message = format!(
                    "{} accepts clients at feature level {}",
                    host.name, status.feature_level
                );
                self.violations.push(message);
            }
            if status.feature_level == FEATURE_LEVEL {
                let has_seen = &self.clients.environment.has_seen_highest_level;
                has_seen.store(true, Ordering::Relaxed);
            }
            if let Some(reason) = host.stop_reason() {
                let rejoins = self.may_be_removed.contains(&host.id) && reason.is_removal();
                self.kill(index, true, 0);
                if rejoins {
                    self.wipe(index);
                    self.hosts[index].join = self.clients.nodes.clone();
                    self.start(index);
                }
                continue;
            }
            if host.copy_of.is_some() {
                continue;
            }
            let is_caught_up = status.applied == status.committed && status.applied > 0;
            let digest = status.digest;
            self.clients.recorder.write(&Record::Sample {
                t: self.clients.now(),
                node: status.name,
                applied: status.applied,
                now: is_caught_up.then_some(Timestamp(status.time_ms)),
                digest: digest.as_ref().map(|digest| digest.value.clone()),
                digest_at: digest.map(|digest| digest.index),
                ready: Some(is_ready),
                leads: Some(status.role == "leader"),
            });
            if status.digest_mismatches > 0 {
                let message = format!(
                    "{} found a replica with a different digest",
                    self.hosts[index].name
                );
                self.violations.push(message);
            }
        }
    }

    /// Returns the index of the unfrozen host whose node reports being the leader in the highest
    /// term.
    pub(super) fn leader(&self) -> Option<usize> {
        let leader_term = |host: &Host| {
            let status = host.status()?;
            (status.role == "leader" && !host.frozen).then_some(status.term)
        };
        let leaders = self.hosts.iter().enumerate();
        let terms = leaders.filter_map(|(index, host)| Some((leader_term(host)?, index)));
        terms.max().map(|(_, index)| index)
    }

    /// Returns the indexes of the hosts that have a process and are not frozen, excluding
    /// duplicates.
    pub(super) fn running_hosts(&self) -> Vec<usize> {
        let is_running =
            |host: &Host| host.process.is_some() && !host.frozen && host.copy_of.is_none();
        (0..self.hosts.len())
            .filter(|index| is_running(&self.hosts[*index]))
            .collect()
    }

    /// Records `reason` and the state of all nodes as a violation.
    pub(super) fn abort(&mut self, reason: &str) {
        let message = format!("{reason}\n{}", self.describe_nodes());
        self.violations.push(message);
    }

    /// Describes each node's status in one line, for the report of a failed run.
    pub(super) fn describe_nodes(&self) -> String {
        let describe = |host: &Host| match host.status() {
            Some(status) => format!(
                "{}: {} {} of term {}, log {}, committed {}, applied {}, {}{}{}",
                host.name,
                status.stage,
                status.role,
                status.term,
                status.last_log,
                status.committed,
                status.applied,
                if status.doors_open { "open" } else { "closed" },
                if host.frozen { ", frozen" } else { "" },
                status
                    .waits_for
                    .map_or(String::new(), |reason| format!(", {reason}")),
            ),
            None => format!("{}: no process", host.name),
        };
        let lines: Vec<_> = self.hosts.iter().map(describe).collect();
        lines.join("\n")
    }

    /// Moves the host's wall clock forward by `ms`, or back if that is negative.
    pub(super) fn step_wall_clock(&self, index: usize, ms: i64) {
        self.hosts[index]
            .wall_offset_ms
            .fetch_add(ms, Ordering::Relaxed);
    }
}
