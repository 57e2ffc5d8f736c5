//! The place where things are broken.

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

/// Members of a group's first boot.
pub(crate) const INITIAL_MEMBERS: usize = 3;

/// Places for nodes of a group: the members, and one that may join.
const HOSTS_PER_GROUP: usize = INITIAL_MEMBERS + 1;

/// How long a cluster may take until all its nodes are ready.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The load balancer's place.
const BALANCER_HOST: u8 = 200;
/// Added to a node's host: the proxy in front of its peer port.
const PROXY_LISTEN_OFFSET: u8 = 100;
/// Added to a node's host: the proxy where it calls others on that node's behalf.
const PROXY_SOURCE_OFFSET: u8 = 150;

/// What a story needs besides nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// Nodes reach each other through proxies of ours, which can be slow.
    pub proxied: bool,
    /// Clients connect through HAProxy, besides to the nodes themselves.
    pub load_balanced: bool,
    /// Each node has a wall clock that can be set.
    pub fake_clocks: bool,
    /// Each node's data is on a small file system of its own.
    pub small_volumes: bool,
    /// Each node's data is on a disk that fails, lies and forgets on command. Not with `volumes`.
    pub faulty_disks: bool,
    /// Two groups of nodes share their tubes.
    pub sharded: bool,
}

impl Setup {
    /// Everything that either of two needs.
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

/// Nodes in places of their own, and all that is around them.
pub struct Cluster {
    // Dropped in this order: first what runs in the places, then the places, then the disks.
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
    /// Which nodes of each group are members and should be ready.
    members: Vec<Vec<usize>>,
    /// The group whose nodes a nemesis sees.
    current_group: usize,
    frozen: Vec<usize>,
    /// Nodes whose disks were damaged: whoever runs them starts them again, and rebuilds them if
    /// they say so.
    damaged: Vec<usize>,
    /// Nodes that a fault which is not over concerns.
    affected: Vec<usize>,
    /// The last byte of the address at which each node listens for peers.
    peer_hosts: Vec<u8>,
}

impl Cluster {
    /// Makes the place, starts three nodes of each group and waits until all of them are ready.
    ///
    /// # Errors
    ///
    /// Something can't be made here, or the cluster does not form in time.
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

    /// Makes every place know under which address every node is reached.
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

    /// Where clients connect.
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

    /// From now on what happens to nodes is recorded there.
    pub fn set_workload(&mut self, workload: Recording) {
        self.workload = Some(workload);
    }

    /// The load, if there is one.
    pub fn workload(&self) -> Option<&Recording> {
        self.workload.as_ref()
    }

    /// The load, to be stopped.
    pub fn workload_mut(&mut self) -> Option<&mut Recording> {
        self.workload.as_mut()
    }

    /// The places.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// The file system of a node.
    ///
    /// # Errors
    ///
    /// The story has none.
    pub fn volume(&self, node: usize) -> Result<&Volume> {
        self.volumes.get(node).context("this story has no volumes")
    }

    /// The disk of a node that takes orders.
    ///
    /// # Errors
    ///
    /// The story has none.
    pub fn disk(&self, node: usize) -> Result<&Mount> {
        self.disks.get(node).context("this story has no such disks")
    }

    /// The proxies between nodes.
    ///
    /// # Errors
    ///
    /// The story has none.
    pub fn links(&self) -> Result<&Links> {
        self.links.as_ref().context("this story has no proxies")
    }

    /// All nodes that should be ready when nothing is broken, of the group that a nemesis sees.
    pub fn members(&self) -> &[usize] {
        &self.members[self.current_group]
    }

    /// Counts a node among the members of its group from now on, or no longer.
    pub fn set_member(&mut self, node: usize, is_member: bool) {
        let members = &mut self.members[node / HOSTS_PER_GROUP];
        members.retain(|member| *member != node);
        if is_member {
            members.push(node);
            members.sort_unstable();
        }
    }

    /// Places that belong to no member now.
    pub fn non_members(&self) -> Vec<usize> {
        let members = self.all_members();
        (0..self.nodes.len())
            .filter(|node| !members.contains(node))
            .collect()
    }

    /// A node's process.
    pub fn node(&mut self, node: usize) -> &mut NodeProcess {
        &mut self.nodes[node]
    }

    /// A node's data folder.
    pub fn data_dir(&mut self, node: usize) -> PathBuf {
        self.nodes[node].launch.data_dir.clone()
    }

    /// A folder for whatever a nemesis has to put away.
    pub fn work_dir(&self) -> &Path {
        self.work_dir.path()
    }

    /// kill -9; the process is gone and its port is refused.
    ///
    /// # Errors
    ///
    /// It had no process, or does not go.
    pub fn kill(&mut self, node: usize) -> Result<()> {
        self.nodes[node].kill()?;
        self.frozen.retain(|frozen| *frozen != node);
        self.record_event(node, NodeEvent::Killed);
        Ok(())
    }

    /// Starts a node's process again.
    ///
    /// # Errors
    ///
    /// It runs already.
    pub fn start(&mut self, node: usize) -> Result<()> {
        self.nodes[node].start()?;
        self.record_event(node, NodeEvent::Started);
        Ok(())
    }

    /// A fault begins that concerns these nodes.
    pub fn mark_affected(&mut self, nodes: &[usize]) {
        self.affected.extend(nodes);
    }

    /// All faults are over.
    pub fn clear_affected(&mut self) {
        self.affected.clear();
    }

    /// Whether, without `node`, each group has a majority that no fault concerns.
    pub fn has_majority_without(&self, node: usize) -> bool {
        self.each_group_has_majority(|other| other != node && !self.affected.contains(&other))
    }

    /// Whether each group has a majority that no fault concerns. Two faults at two of three nodes leave none,
    /// though each of them would.
    pub fn has_unaffected_majority(&self) -> bool {
        self.each_group_has_majority(|node| !self.affected.contains(&node))
    }

    fn each_group_has_majority(&self, predicate: impl Fn(usize) -> bool) -> bool {
        let mut groups = self.members.iter();
        groups.all(|group| group.iter().filter(|node| predicate(**node)).count() > group.len() / 2)
    }

    /// SIGSTOP, seen in the process' state.
    ///
    /// # Errors
    ///
    /// There is no process, or it goes on.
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

    /// SIGCONT.
    ///
    /// # Errors
    ///
    /// There is no process.
    pub fn thaw(&mut self, node: usize) -> Result<()> {
        self.frozen.retain(|frozen| *frozen != node);
        Ok(self.nodes[node].signal(Signal::CONT)?)
    }

    /// Moves a node's peer port to another address; its name follows. Counts from its next start.
    ///
    /// # Errors
    ///
    /// The address is taken.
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

    /// All addresses from which packets of a node come, and to which others send for it.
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

    /// All addresses from which clients come.
    pub fn client_ips(&self) -> Vec<Ipv4Addr> {
        let mut ips = vec![self.network.root_address()];
        if self.balancer.is_some() {
            ips.push(self.network.address(BALANCER_HOST));
        }
        ips
    }

    /// From now on the node may find its folder damaged at any time.
    pub fn mark_damaged(&mut self, node: usize) {
        self.damaged.push(node);
    }

    /// Records what became of a node.
    pub fn record_event(&self, node: usize, event: NodeEvent) {
        if let Some(workload) = &self.workload {
            workload.record_node_event(&node_name(node), event);
        }
    }

    /// Copies every node's log into `to`.
    ///
    /// # Errors
    ///
    /// As the file system has it.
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

/// The program of disks that take orders: it lies where this one does.
fn disk_program() -> Result<PathBuf> {
    let current_exe = std::env::current_exe()?;
    let dir = current_exe.parent().context("a program is in a folder")?;
    // A test lies one folder deeper.
    let search_dirs = [dir.to_owned(), dir.join("..")];
    let programs = search_dirs.map(|search_dir| search_dir.join("trellis-chaos-disk"));
    let found = programs.into_iter().find(|program| program.is_file());
    found.with_context(|| format!("no trellis-chaos-disk beside {}", current_exe.display()))
}

/// What the history calls the load balancer.
pub(crate) const BALANCER_NAME: &str = "haproxy";

/// A node's name.
pub(crate) fn node_name(node: usize) -> String {
    format!("node-{node}")
}

/// A node's peer address, by name.
pub(crate) fn peer_address(node: usize) -> String {
    format!("node-{node}.trellis.test:{PEER_PORT}")
}

/// The last byte of the address of a node's place.
pub(crate) fn host(node: usize) -> u8 {
    u8::try_from(node + 1).unwrap_or(u8::MAX)
}

/// Looks until it is so.
///
/// # Errors
///
/// It is not so within `bound`; the last look's words are included.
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
