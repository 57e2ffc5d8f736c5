//! The cluster under test: server processes, and the networks, disks and clocks in which nemeses inject faults.
//!
//! Each node runs on its own *host*, which is a network namespace. A group has four hosts: three for its initial
//! members and a spare one for a node that joins. Nodes are identified by their index across all groups. [`Setup`] adds
//! optional parts, such as proxies between the nodes.
//!
//! In a sharded cluster, methods such as [`Cluster::members`] and [`Cluster::current_leader`] refer to the *current
//! group*. The runner selects it before it calls a nemesis, so that most nemeses need not know about groups.

mod api;
mod balancer;
mod clock;
mod groups;
mod links;
mod status;
mod volume;

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use rustix::process::Signal;
use tempfile::TempDir;
use trellis_chaos_disk::Mount;
use trellis_checker::history::NodeEvent;
use trellis_testkit::{
    network::{Network, PEER_PORT},
    process::{LaunchConfig, NodeProcess},
    recording::{ApiConfig, NodeAddress, Recording},
};

pub(crate) use groups::MOVING_TUBE;
pub(crate) use links::LinkSettings;

use balancer::Balancer;
use clock::FakeClock;
use links::Links;
use volume::Volume;

/// The number of members with which a group is bootstrapped.
pub(crate) const INITIAL_MEMBERS: usize = 3;

/// One host for each initial member, and one for a node that joins later.
const HOSTS_PER_GROUP: usize = INITIAL_MEMBERS + 1;

/// How long a group may take until all its members are ready.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The last byte of the load balancer's IP address.
const BALANCER_HOST: u8 = 200;
/// Added to the last byte of a node's address to get the address on which the proxy for its peer port listens.
const PROXY_LISTEN_OFFSET: u8 = 100;
/// Added to the last byte of a node's address to get the source address from which the proxy connects on that node's
/// behalf.
const PROXY_SOURCE_OFFSET: u8 = 150;

/// The optional parts of the test environment that a scenario needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// Nodes reach each other through proxies that can delay, throttle and reset connections.
    pub proxied: bool,
    /// Clients connect through HAProxy as well as directly to the nodes.
    pub load_balanced: bool,
    /// Each node has a wall clock that can be changed.
    pub fake_clocks: bool,
    /// Each node's data directory is on its own small file system, which can be filled up.
    pub small_volumes: bool,
    /// Each node's data directory is on a FUSE file system that injects faults. This cannot be combined with
    /// `small_volumes`.
    pub faulty_disks: bool,
    /// The cluster has two groups, between which the tubes are divided.
    pub sharded: bool,
}

impl Setup {
    /// Returns a setup with all the parts that `self` or `other` needs.
    pub fn union(self, other: Self) -> Self {
        Self {
            proxied: self.proxied || other.proxied,
            load_balanced: self.load_balanced || other.load_balanced,
            fake_clocks: self.fake_clocks || other.fake_clocks,
            small_volumes: self.small_volumes || other.small_volumes,
            faulty_disks: self.faulty_disks || other.faulty_disks,
            sharded: self.sharded || other.sharded,
        }
    }
}

/// The server processes of one run, and their environment.
pub struct Cluster {
    // Fields are dropped in order: the clients and processes first, then the network, then the disks.
    workload: Option<Recording>,
    nodes: Vec<NodeProcess>,
    balancer: Option<Balancer>,
    links: Option<Links>,
    clocks: Vec<FakeClock>,
    network: Network,
    volumes: Vec<Volume>,
    disks: Vec<Mount>,
    work_dir: TempDir,
    setup: Setup,
    binary: PathBuf,
    /// For each group, the nodes that are members and are expected to be ready when no fault is active.
    members: Vec<Vec<usize>>,
    /// The group that nemeses currently act on.
    current_group: usize,
    frozen: Vec<usize>,
    /// The nodes whose files were corrupted. Waiting for readiness restarts them if they exit, and rebuilds them if
    /// they are quarantined.
    damaged: Vec<usize>,
    /// The nodes that the faults of the current step affect.
    affected: Vec<usize>,
    /// The last byte of the address on which each node listens for peers.
    peer_hosts: Vec<u8>,
}

impl Cluster {
    /// Creates the environment, starts three nodes per group, waits until they are ready, and joins the groups into one
    /// cluster.
    pub fn launch(binary: &Path, setup: Setup) -> Result<Self> {
        let dir = TempDir::with_prefix("trellis-chaos-")?;
        let network = Network::create()?;
        let group_count = if setup.sharded { 2 } else { 1 };
        let host_count = group_count * HOSTS_PER_GROUP;
        for slot in 0..host_count {
            network.add_host(host(slot))?;
        }
        let links = if setup.proxied {
            for slot in 0..host_count {
                network.add_root_address(host(slot) + PROXY_LISTEN_OFFSET)?;
                network.add_root_address(host(slot) + PROXY_SOURCE_OFFSET)?;
            }
            Some(Links::start(&network, host_count)?)
        } else {
            None
        };
        let mut cluster = Self {
            workload: None,
            nodes: Vec::new(),
            balancer: None,
            links,
            clocks: Vec::new(),
            network,
            volumes: Vec::new(),
            disks: Vec::new(),
            work_dir: dir,
            setup,
            binary: binary.to_owned(),
            members: (0..group_count).map(groups::initial_members).collect(),
            current_group: 0,
            frozen: Vec::new(),
            damaged: Vec::new(),
            affected: Vec::new(),
            peer_hosts: (0..host_count).map(host).collect(),
        };
        cluster.publish_host_names()?;
        for node in 0..host_count {
            cluster.prepare_node(node)?;
        }
        for node in cluster.all_members() {
            cluster.nodes[node].start()?;
        }
        if setup.load_balanced {
            cluster.network.add_host(BALANCER_HOST)?;
            let client_addresses: Vec<_> = cluster
                .nodes
                .iter()
                .map(|process| process.launch.clients)
                .collect();
            let dir = cluster.work_dir.path();
            let balancer =
                Balancer::start(&cluster.network, BALANCER_HOST, dir, &client_addresses)?;
            cluster.balancer = Some(balancer);
        }
        cluster
            .wait_until_ready(READY_TIMEOUT)
            .context("the cluster forms")?;
        cluster.join_groups()?;
        Ok(cluster)
    }

    fn prepare_node(&mut self, node: usize) -> Result<()> {
        let name = node_name(node);
        let data_dir = if self.setup.small_volumes {
            let volume = Volume::create(&self.work_dir.path().join(format!("volume-{node}")))?;
            let data_dir = volume.mounted_at().join("data");
            self.volumes.push(volume);
            data_dir
        } else if self.setup.faulty_disks {
            let mount_point = self.work_dir.path().join(format!("disk-{node}"));
            let disk_dir = self.work_dir.path().join(format!("objects-{node}"));
            let program = disk_program()?;
            let disk = Mount::spawn(&program, &mount_point, &disk_dir, false)
                .with_context(|| program.display().to_string())?;
            self.disks.push(disk);
            mount_point.join("data")
        } else {
            self.work_dir.path().join(&name)
        };
        let mut variables = Vec::new();
        if self.setup.fake_clocks {
            let clock = FakeClock::new(self.work_dir.path().join(format!("clock-{node}")))?;
            variables = clock.env_variables();
            self.clocks.push(clock);
        }
        variables.extend(ApiConfig::variables(
            self.api_address(node),
            self.network.root_address(),
        ));
        let members = groups::initial_members(node / HOSTS_PER_GROUP).into_iter();
        let members =
            members.map(|node| format!("{}={}", self::node_name(node), peer_address(node)));
        let launch = LaunchConfig {
            log: self.work_dir.path().join(format!("{name}.log")),
            initial_members: members.collect(),
            variables,
            ..self
                .network
                .launch(host(node), &self.binary, name, data_dir)
        };
        self.nodes.push(NodeProcess::new(launch));
        Ok(())
    }

    /// Makes each node's host name resolve on every host, to the node's proxy if there is one, and otherwise to its
    /// peer address.
    fn publish_host_names(&self) -> Result<()> {
        let host_count = self.peer_hosts.len();
        let names: Vec<(String, Ipv4Addr)> = (0..host_count)
            .map(|node| {
                let host = match self.links {
                    Some(_) => host(node) + PROXY_LISTEN_OFFSET,
                    None => self.peer_hosts[node],
                };
                let name = peer_address(node);
                let name = name.split(':').next().unwrap_or_default().to_owned();
                (name, self.network.address(host))
            })
            .collect();
        for slot in 0..host_count {
            self.network.set_host_names(host(slot), &names)?;
        }
        Ok(())
    }

    /// Returns the addresses for the workload's clients: those of all nodes, including spare ones, and that of the load
    /// balancer if there is one.
    pub fn addresses(&self) -> Vec<NodeAddress> {
        let mut addresses: Vec<_> = (0..self.nodes.len())
            .map(|node| NodeAddress {
                name: node_name(node),
                clients: self.nodes[node].launch.clients,
                admin: Some(self.nodes[node].launch.admin),
            })
            .collect();
        if self.balancer.is_some() {
            addresses.push(NodeAddress {
                name: BALANCER_NAME.to_owned(),
                clients: SocketAddr::from((self.network.address(BALANCER_HOST), 11_300)),
                admin: None,
            });
        }
        addresses
    }

    /// Attaches the workload. From now on, node starts and exits are recorded in its history.
    pub fn set_workload(&mut self, workload: Recording) {
        self.workload = Some(workload);
    }

    pub fn workload(&self) -> Option<&Recording> {
        self.workload.as_ref()
    }

    pub fn workload_mut(&mut self) -> Option<&mut Recording> {
        self.workload.as_mut()
    }

    /// Returns the network that connects the hosts.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the node's small volume. Fails unless the setup has `small_volumes`.
    pub fn volume(&self, node: usize) -> Result<&Volume> {
        self.volumes.get(node).context("this story has no volumes")
    }

    /// Returns the node's faulty file system. Fails unless the setup has `faulty_disks`.
    pub fn disk(&self, node: usize) -> Result<&Mount> {
        self.disks.get(node).context("this story has no such disks")
    }

    /// Returns the proxies between the nodes. Fails unless the setup is `proxied`.
    pub fn links(&self) -> Result<&Links> {
        self.links.as_ref().context("this story has no proxies")
    }

    /// Returns the members of the current group, whether or not they are running.
    pub fn members(&self) -> &[usize] {
        &self.members[self.current_group]
    }

    /// Adds the node to the expected members of its group, or removes it. This does not change the Raft membership.
    pub fn set_member(&mut self, node: usize, is_member: bool) {
        let members = &mut self.members[node / HOSTS_PER_GROUP];
        members.retain(|member| *member != node);
        if is_member {
            members.push(node);
            members.sort_unstable();
        }
    }

    /// Returns the nodes that are not currently members of any group.
    pub fn non_members(&self) -> Vec<usize> {
        let members = self.all_members();
        (0..self.nodes.len())
            .filter(|node| !members.contains(node))
            .collect()
    }

    /// Returns the node's process.
    pub fn node(&mut self, node: usize) -> &mut NodeProcess {
        &mut self.nodes[node]
    }

    pub fn data_dir(&mut self, node: usize) -> PathBuf {
        self.nodes[node].launch.data_dir.clone()
    }

    /// Returns the run's temporary directory, in which a nemesis can store files.
    pub fn work_dir(&self) -> &Path {
        self.work_dir.path()
    }

    /// Kills the node with SIGKILL, waits until its process has exited, and records that in the history.
    pub fn kill(&mut self, node: usize) -> Result<()> {
        self.nodes[node].kill()?;
        self.frozen.retain(|frozen| *frozen != node);
        self.record_event(node, NodeEvent::Killed);
        Ok(())
    }

    /// Starts a stopped node and records that in the history. It does not wait for the node to become ready.
    pub fn start(&mut self, node: usize) -> Result<()> {
        self.nodes[node].start()?;
        self.record_event(node, NodeEvent::Started);
        Ok(())
    }

    /// Records that a fault of the current step affects these nodes.
    pub fn mark_affected(&mut self, nodes: &[usize]) {
        self.affected.extend(nodes);
    }

    /// Forgets which nodes were affected. The runner calls this at the start of each step.
    pub fn clear_affected(&mut self) {
        self.affected.clear();
    }

    /// Returns whether each group would still have a majority of unaffected members if `node` failed too.
    pub fn has_majority_without(&self, node: usize) -> bool {
        self.each_group_has_majority(|other| other != node && !self.affected.contains(&other))
    }

    /// Returns whether each group has a majority of members that no fault affects.
    pub fn has_unaffected_majority(&self) -> bool {
        self.each_group_has_majority(|node| !self.affected.contains(&node))
    }

    fn each_group_has_majority(&self, predicate: impl Fn(usize) -> bool) -> bool {
        let mut groups = self.members.iter();
        groups.all(|group| group.iter().filter(|node| predicate(**node)).count() > group.len() / 2)
    }

    /// Sends SIGSTOP to the node, and waits until `/proc` shows that its process has stopped.
    pub fn freeze(&mut self, node: usize) -> Result<()> {
        self.nodes[node].signal(Signal::STOP)?;
        self.frozen.push(node);
        let pid = self.nodes[node]
            .pid()
            .context("no process")?
            .as_raw_nonzero();
        wait_until(Duration::from_secs(5), "the process is stopped", || {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
            let state = stat.rsplit_once(')').map(|parts| parts.1.trim_start());
            match state {
                Some(state) if state.starts_with('T') => Ok(()),
                other => bail!("its state is {other:?}"),
            }
        })
    }

    /// Resumes a frozen node with SIGCONT.
    pub fn thaw(&mut self, node: usize) -> Result<()> {
        self.frozen.retain(|frozen| *frozen != node);
        Ok(self.nodes[node].signal(Signal::CONT)?)
    }

    /// Gives the node a new peer IP address and makes its host name lead there. The node listens on it from its next
    /// start.
    pub fn move_peer_address(&mut self, node: usize) -> Result<()> {
        let new_host = self.peer_hosts[node] + 20;
        self.network.add_address(host(node), new_host)?;
        self.peer_hosts[node] = new_host;
        self.nodes[node]
            .launch
            .peers
            .set_ip(self.network.address(new_host).into());
        if let Some(links) = &self.links {
            links.set_peer_host(node, new_host);
        }
        self.publish_host_names()
    }

    /// Returns all IP addresses that the node's peer traffic can use, including those of its proxy. A partition must
    /// filter all of them.
    pub fn peer_ips(&self, node: usize) -> Vec<Ipv4Addr> {
        let mut hosts = vec![host(node)];
        if self.peer_hosts[node] != host(node) {
            hosts.push(self.peer_hosts[node]);
        }
        if self.links.is_some() {
            hosts.extend([
                host(node) + PROXY_LISTEN_OFFSET,
                host(node) + PROXY_SOURCE_OFFSET,
            ]);
        }
        hosts
            .into_iter()
            .map(|host| self.network.address(host))
            .collect()
    }

    /// Returns the source IP addresses of client connections, including that of the load balancer.
    pub fn client_ips(&self) -> Vec<Ipv4Addr> {
        let mut ips = vec![self.network.root_address()];
        if self.balancer.is_some() {
            ips.push(self.network.address(BALANCER_HOST));
        }
        ips
    }

    /// Records that the node's files were corrupted, which it may detect at any later time.
    pub fn mark_damaged(&mut self, node: usize) {
        self.damaged.push(node);
    }

    /// Records a node event in the history, if a workload is attached.
    pub fn record_event(&self, node: usize, event: NodeEvent) {
        if let Some(workload) = &self.workload {
            workload.record_node_event(&node_name(node), event);
        }
    }

    /// Copies the logs of the nodes and of the load balancer into `destination`.
    pub fn copy_logs(&self, destination: &Path) -> Result<()> {
        fs::create_dir_all(destination)?;
        for entry in fs::read_dir(self.work_dir.path())? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "log")
                && let Some(file) = path.file_name()
            {
                fs::copy(&path, destination.join(file))?;
            }
        }
        Ok(())
    }
}

/// Finds `trellis-chaos-disk` in the directory of the running executable or in its parent.
fn disk_program() -> Result<PathBuf> {
    let current_exe = std::env::current_exe()?;
    let dir = current_exe.parent().context("a program is in a folder")?;
    // Cargo puts test executables one level deeper than binaries.
    let search_dirs = [dir.to_owned(), dir.join("..")];
    let programs = search_dirs.map(|search_dir| search_dir.join("trellis-chaos-disk"));
    let found = programs.into_iter().find(|program| program.is_file());
    found.with_context(|| format!("no trellis-chaos-disk beside {}", current_exe.display()))
}

/// The load balancer's name in the history.
pub(crate) const BALANCER_NAME: &str = "haproxy";

/// Returns the name that the node has in the cluster and in the history.
pub(crate) fn node_name(node: usize) -> String {
    format!("node-{node}")
}

/// Returns the node's peer address as `hostname:port`.
pub(crate) fn peer_address(node: usize) -> String {
    format!("node-{node}.trellis.test:{PEER_PORT}")
}

/// Returns the last byte of the IP address of the node's host.
pub(crate) fn host(node: usize) -> u8 {
    u8::try_from(node + 1).unwrap_or(u8::MAX)
}

/// Calls `attempt` until it succeeds, and returns its value. After `timeout`, it returns the latest error with
/// `description` as context.
pub(crate) fn wait_until<T>(
    timeout: Duration,
    description: &str,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > deadline => {
                return Err(error.context(format!("not within {timeout:?}: {description}")));
            }
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
    }
}
