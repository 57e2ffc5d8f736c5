//! The cluster under test: server processes, and the networks, disks and clocks in which nemeses
//! inject faults.
//!
//! Each node runs on its own *host*, which is a network namespace. A group has a host for
//! each initial member and a spare one for a node that joins. Nodes are identified by their
//! index across all groups. [`Setup`] adds optional parts, such as proxies between the nodes.
//!
//! The disk scenarios need no network faults. Their cluster has three nodes on loopback, and no
//! hosts.
//!
//! In a sharded cluster, methods such as [`Cluster::members`] and [`Cluster::current_leader`] refer
//! to the *current group*. The runner selects it before it calls a nemesis, so that most nemeses
//! need not know about groups.

mod admin;
mod api;
mod balancer;
mod clock;
mod exit_kinds;
mod exits;
mod groups;
mod launch;
mod links;
mod processes;
mod setup;
mod status;
mod topology;
mod volume;
mod wait;

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use trellis_chaos_disk::Mount;
use trellis_checker::history::{BALANCER, FaultStage, Nanos, NodeEvent};
use trellis_testkit::{
    network::Network,
    process::{FakeClock, NodeProcess},
    recording::{NodeAddress, Recording},
};

pub(crate) use exit_kinds::{EXIT_DAMAGED, EXIT_DISK_FAILED, EXIT_INCOMPATIBLE, Rejection};
pub(crate) use exits::WatchedCluster;
pub(crate) use groups::MOVING_TUBE;
pub(crate) use links::LinkSettings;
pub(crate) use setup::LoopbackSetup;
pub use setup::{Programs, Setup};
pub(crate) use topology::INITIAL_MEMBERS;
pub use topology::{host, node_name, peer_address};
pub(crate) use wait::poll_until;
pub use wait::wait_until;

use crate::result::FaultRecord;
use balancer::Balancer;
use exit_kinds::Exit;
use links::Links;
use topology::{BALANCER_HOST, GroupSize, PROXY_LISTEN_OFFSET, PROXY_SOURCE_OFFSET};
use volume::Volume;

/// How long a group may take until all its members are ready.
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The server processes of one run, and their environment.
pub struct Cluster {
    // Fields are dropped in order: the clients and processes first, then the network, then the
    // disks.
    workload: Option<Recording>,
    nodes: Vec<NodeProcess>,
    balancer: Option<Balancer>,
    links: Option<Links>,
    clocks: Vec<FakeClock>,
    /// `None` if the nodes run on loopback.
    network: Option<Network>,
    volumes: Vec<Volume>,
    disks: Vec<Mount>,
    work_dir: TempDir,
    /// The token for the admin ports. `None` if the nodes run on loopback.
    admin_token: Option<String>,
    /// For each group, the nodes that are members and are expected to be ready when no fault is
    /// active.
    members: Vec<Vec<usize>>,
    group_size: GroupSize,
    /// The group that nemeses currently act on.
    current_group: usize,
    frozen: Vec<usize>,
    /// The nodes whose files were corrupted. Waiting for readiness restarts them if they exit, and
    /// rebuilds them if they are quarantined.
    /// The value is `false` once the node has been rebuilt.
    damaged: BTreeMap<usize, bool>,
    /// The nodes that the faults of the current step affect.
    affected: Vec<usize>,
    /// The last byte of the address on which each node listens for peers.
    peer_hosts: Vec<u8>,
    /// The ways in which each node's current process may end. Its exit removes the entry.
    allowed_exits: BTreeMap<usize, Vec<Exit>>,
    unexpected_exits: Vec<String>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for disk in &self.disks {
            // A process that is blocked in a sync cannot exit, so remove the rules first.
            let _ = disk.send("off all");
        }
    }
}

impl Cluster {
    /// Creates a cluster that has no nodes or environment yet.
    fn new(work_dir: TempDir, group_count: usize, members: usize) -> Self {
        let group_size = GroupSize(members);
        Self {
            workload: None,
            nodes: Vec::new(),
            balancer: None,
            links: None,
            clocks: Vec::new(),
            network: None,
            volumes: Vec::new(),
            disks: Vec::new(),
            work_dir,
            admin_token: None,
            members: (0..group_count)
                .map(|group| group_size.initial_members(group))
                .collect(),
            group_size,
            current_group: 0,
            frozen: Vec::new(),
            damaged: BTreeMap::new(),
            affected: Vec::new(),
            peer_hosts: Vec::new(),
            allowed_exits: BTreeMap::new(),
            unexpected_exits: Vec::new(),
        }
    }

    /// Returns the IP address whose last byte is `host`. On loopback, all nodes share one address.
    fn ip(&self, host: u8) -> Ipv4Addr {
        self.network
            .as_ref()
            .map_or(Ipv4Addr::LOCALHOST, |network| network.address(host))
    }

    /// Returns the IP address at which the nodes reach the test process.
    fn root_ip(&self) -> Ipv4Addr {
        self.network
            .as_ref()
            .map_or(Ipv4Addr::LOCALHOST, Network::root_address)
    }

    /// Returns the address of the node's beanstalkd port.
    pub(crate) fn client_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.clients
    }

    /// Returns the address of the node's admin port.
    pub fn admin_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.admin
    }

    /// Makes each node's host name resolve on every host, to the node's proxy if there is one, and
    /// otherwise to its peer address.
    pub fn publish_host_names(&self) -> Result<()> {
        let host_count = self.peer_hosts.len();
        let names: Vec<(String, Ipv4Addr)> = (0..host_count)
            .map(|node| {
                let host = match self.links {
                    Some(_) => host(node) + PROXY_LISTEN_OFFSET,
                    None => self.peer_hosts[node],
                };
                let name = peer_address(node);
                let name = name.split(':').next().unwrap_or_default().to_owned();
                (name, self.ip(host))
            })
            .collect();
        for slot in 0..host_count {
            self.network()?.set_host_names(host(slot), &names)?;
        }
        Ok(())
    }

    /// Returns the addresses for the workload's clients: those of all nodes, including spare ones,
    /// and that of the load balancer if there is one.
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
                name: BALANCER.to_owned(),
                clients: SocketAddr::from((self.ip(BALANCER_HOST), 11_300)),
                admin: None,
            });
        }
        addresses
    }

    /// Attaches the workload. From now on, [`Self::start`], [`Self::kill`] and
    /// [`Self::record_event`] write to its history.
    pub fn set_workload(&mut self, workload: Recording) {
        self.workload = Some(workload);
    }

    pub fn workload(&self) -> Option<&Recording> {
        self.workload.as_ref()
    }

    pub fn workload_mut(&mut self) -> Option<&mut Recording> {
        self.workload.as_mut()
    }

    /// Returns the network that connects the hosts. Fails if the cluster runs on loopback.
    pub fn network(&self) -> Result<&Network> {
        self.network
            .as_ref()
            .context("this scenario has no network namespaces")
    }

    /// Returns the node's small volume. Fails unless the setup has `small_volumes`.
    pub fn volume(&self, node: usize) -> Result<&Volume> {
        self.volumes
            .get(node)
            .context("this scenario has no volumes")
    }

    /// Returns the node's faulty file system. Fails unless the setup has `faulty_disks` or the
    /// cluster runs on loopback.
    pub fn disk(&self, node: usize) -> Result<&Mount> {
        self.disks
            .get(node)
            .context("this scenario has no faulty disks")
    }

    /// Returns the proxies between the nodes. Fails unless the setup is `proxied`.
    pub fn links(&self) -> Result<&Links> {
        self.links.as_ref().context("this scenario has no proxies")
    }

    /// Returns the members of the current group, whether or not they are running.
    pub fn members(&self) -> &[usize] {
        &self.members[self.current_group]
    }

    /// Adds the node to the expected members of its group, or removes it. This does not change the
    /// Raft membership.
    pub fn set_member(&mut self, node: usize, is_member: bool) {
        let members = &mut self.members[self.group_size.group_of(node)];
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

    /// Records that a fault of the current step affects these nodes.
    pub fn mark_affected(&mut self, nodes: &[usize]) {
        self.affected.extend(nodes);
    }

    /// Forgets which nodes were affected. The runner calls this at the start of each step.
    pub fn clear_affected(&mut self) {
        self.affected.clear();
    }

    /// Returns whether each group would still have a majority of unaffected members if `node`
    /// failed too.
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

    /// Gives the node a new peer IP address and makes its host name lead there. The node listens on
    /// it from its next start.
    pub fn move_peer_address(&mut self, node: usize) -> Result<()> {
        self.set_peer_host(node, self.peer_hosts[node] + 20)?;
        self.publish_host_names()
    }

    /// Gives each member of the current group the peer address of the next one. All must have been
    /// moved before. Their host names are stale until [`Self::publish_host_names`] is called.
    pub fn rotate_peer_addresses(&mut self) -> Result<()> {
        let members = self.members().to_vec();
        let mut addresses: Vec<_> = members.iter().map(|node| self.peer_hosts[*node]).collect();
        for (node, address) in members.iter().zip(&addresses) {
            self.network()?.remove_address(host(*node), *address)?;
        }
        addresses.rotate_left(1);
        for (node, address) in members.into_iter().zip(addresses) {
            self.set_peer_host(node, address)?;
        }
        Ok(())
    }

    fn set_peer_host(&mut self, node: usize, new_host: u8) -> Result<()> {
        self.network()?.add_address(host(node), new_host)?;
        self.peer_hosts[node] = new_host;
        let ip = self.ip(new_host);
        self.nodes[node].launch.peers.set_ip(ip.into());
        if let Some(links) = &self.links {
            links.set_peer_host(node, new_host);
        }
        Ok(())
    }

    /// Returns all IP addresses that the node's peer traffic can use, including those of its proxy.
    /// A partition must filter all of them.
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
        hosts.into_iter().map(|host| self.ip(host)).collect()
    }

    /// Returns the source IP addresses of client connections, including that of the load balancer.
    pub fn client_ips(&self) -> Vec<Ipv4Addr> {
        let mut ips = vec![self.root_ip()];
        if self.balancer.is_some() {
            ips.push(self.ip(BALANCER_HOST));
        }
        ips
    }

    /// Records that the node's files were corrupted, which it may detect at any later time.
    pub fn mark_damaged(&mut self, node: usize) {
        self.damaged.insert(node, true);
    }

    /// Records that the node's next process starts without the corrupted files.
    fn mark_rebuilt(&mut self, node: usize) {
        self.damaged.insert(node, false);
    }

    /// Records the start or the end of a fault in the history, if a workload is attached.
    pub(crate) fn record_fault(&self, fault: &FaultRecord, time: Nanos, stage: FaultStage) {
        if let Some(workload) = self.workload() {
            let nodes: Vec<_> = fault.nodes.iter().map(String::as_str).collect();
            workload.record_nemesis_at(time, fault.fault, &fault.kind, &nodes, stage, true);
        }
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
