//! A cluster on loopback whose nodes are configured, started and stopped individually.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpStream},
    ops::Range,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
};

use serde_json::Value;
use tempfile::TempDir;
use trellis_types::TubeName;

use super::{
    LaunchConfig, NodeProcess, Timers, clean_command, copy_dir, port::free_base_port_for,
    temporary_dir, trellis_binary,
};
use crate::{Client, admin::status, wait_until};

/// The `trellis serve` processes of one cluster, each with its own configuration.
///
/// Most tests use this type to stop and start nodes, so it has the
/// [production timers](Timers::Production) unless a test chooses others.
///
/// Use [`super::Cluster`] if all nodes have the same configuration.
#[derive(Debug)]
pub struct Nodes {
    /// The nodes, whether they are running or not.
    pub nodes: Vec<NodeProcess>,
    /// Whether [`Self::start_node`] passes all nodes in `--initial-members`. If false, the test
    /// supplies the members through flags or variables.
    pub list_initial_members: bool,
    // Declared last, so that the directory is removed after the processes are killed.
    _dir: TempDir,
}

/// How many lines of each node's log a failed test prints.
const LOG_LINES_ON_FAILURE: usize = 40;

impl Drop for Nodes {
    /// Prints the end of each node's log if the test has failed. The logs are about to be deleted,
    /// and a rare failure cannot be explained without them.
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                eprintln!("{}", node.log_tail(LOG_LINES_ON_FAILURE));
            }
        }
    }
}

impl Nodes {
    /// Starts `count` nodes and waits until they are ready. Panics after 30 s.
    pub fn start(count: u16) -> Self {
        Self::start_with_timers(count, Timers::Production)
    }

    /// Like [`Self::start`], with a choice of timers.
    pub fn start_with_timers(count: u16, timers: Timers) -> Self {
        let binary = trellis_binary().expect("the binary was built");
        let mut nodes = Self::prepare(count, &binary);
        nodes.set_timers(timers);
        nodes.start_all();
        nodes
    }

    /// Assigns ports and data directories to `count` nodes, without starting them.
    pub fn prepare(count: u16, program: &Path) -> Self {
        let base = free_base_port_for(count).expect("ports");
        let dir = temporary_dir().expect("a temporary directory");
        let node = |node| {
            let name = format!("trellis-{node}");
            let data_dir = dir.path().join(format!("node-{node}"));
            let port = base + 10 * node;
            NodeProcess::new(LaunchConfig::at(
                Ipv4Addr::LOCALHOST,
                port,
                program,
                name,
                data_dir,
            ))
        };
        Self {
            nodes: (0..count).map(node).collect(),
            list_initial_members: true,
            _dir: dir,
        }
    }

    /// Prepares a second set of nodes with copies of the current data directories, on different
    /// ports. None of them is started.
    pub fn copy(&self) -> Self {
        let copies = Self::prepare(self.nodes.len() as u16, &self.nodes[0].launch.binary);
        for (from, to) in self.nodes.iter().zip(&copies.nodes) {
            copy_dir(&from.launch.data_dir, &to.launch.data_dir);
        }
        copies
    }

    /// Returns the configuration for the node's next start.
    pub fn launch(&mut self, node: usize) -> &mut LaunchConfig {
        &mut self.nodes[node].launch
    }

    /// Sets the timers for the next start of each node.
    pub fn set_timers(&mut self, timers: Timers) {
        for node in &mut self.nodes {
            node.launch.timers = timers;
        }
    }

    /// Starts all nodes and waits until they are ready. Panics after 30 s.
    pub fn start_all(&mut self) {
        for node in 0..self.nodes.len() {
            self.start_node(node);
        }
        self.wait_until_ready();
    }

    /// Starts one node without waiting for it. Its initial members are the current
    /// [`Self::members`], unless `list_initial_members` is false.
    pub fn start_node(&mut self, node: usize) {
        let members = if self.list_initial_members {
            self.members()
        } else {
            Vec::new()
        };
        self.launch(node).initial_members = members;
        self.nodes[node].start().expect("the node starts");
    }

    /// Returns `NAME=HOST:PORT` for each node, the format of `--initial-members`.
    pub fn members(&self) -> Vec<String> {
        let launches = self.nodes.iter().map(|node| &node.launch);
        launches
            .map(|launch| format!("{}={}", launch.name, launch.peers))
            .collect()
    }

    /// Sends SIGKILL and waits for the process to exit. Panics if the node is not running.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].kill().expect("the node was running");
    }

    /// Sends a signal to the node. Panics if it is not running.
    pub fn signal(&self, node: usize, signal: rustix::process::Signal) {
        self.nodes[node].signal(signal).expect("a running node");
    }

    /// Sends SIGTERM and waits for the process to exit. Panics if the node is not running, or after
    /// 30 s.
    pub fn stop(&mut self, node: usize) -> ExitStatus {
        self.signal(node, rustix::process::Signal::TERM);
        self.wait_for_exit(node)
    }

    /// Waits for the node's process to exit. Panics if it was never started, or after 30 s.
    pub fn wait_for_exit(&mut self, node: usize) -> ExitStatus {
        let status = self.nodes[node].wait_for_exit(std::time::Duration::from_secs(30));
        status.expect("the node exits in time")
    }

    /// Returns a command of the CLI that goes to the node's admin port.
    pub fn admin_command(&self, node: usize, words: &[&str]) -> Command {
        let mut command = clean_command(&self.nodes[node].launch.binary);
        command.args(words).arg("--addr");
        command.arg(self.admin_address(node).to_string());
        command
    }

    /// Runs [`Self::admin_command`], and asserts that it succeeds.
    pub fn admin(&self, node: usize, words: &[&str]) {
        let output = self.admin_command(node, words).output().expect("it runs");
        assert!(output.status.success(), "{words:?}: {output:?}");
    }

    /// Returns the node's data directory.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.nodes[node].launch.data_dir.clone()
    }

    /// Returns what the node has logged since its latest start.
    pub fn log(&self, node: usize) -> String {
        self.nodes[node].log()
    }

    /// Returns the node's beanstalkd address.
    pub fn address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.clients
    }

    /// Returns the address of the node's admin port, which also serves the health checks.
    pub fn admin_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.admin
    }

    /// Returns the node's `/v1/status`, or JSON `null` if the request fails.
    pub fn status(&self, node: usize) -> Value {
        status(self.admin_address(node)).unwrap_or_default()
    }

    /// Waits until every node reports that it is ready and accepts connections. Panics after 30 s.
    pub fn wait_until_ready(&self) {
        self.wait_until_some_are_ready(0..self.nodes.len());
    }

    /// Like [`Self::wait_until_ready`], for only these nodes.
    pub fn wait_until_some_are_ready(&self, nodes: Range<usize>) {
        wait_until("the nodes to be ready", || {
            let statuses: Vec<_> = nodes.clone().map(|node| self.status(node)).collect();
            let ready = statuses.iter().all(|node| node["ready"] == true);
            // The client port opens shortly after the node reports that it is ready.
            let accepts_clients = |node| TcpStream::connect(self.address(node)).is_ok();
            if ready && nodes.clone().all(accepts_clients) {
                Ok(())
            } else {
                let logs = self.nodes.iter().map(|process| process.log_tail(10));
                Err((statuses, logs.collect::<Vec<_>>()))
            }
        });
    }

    /// Waits until a node reports that it is the leader, and returns its index. Panics after 30 s.
    pub fn leader(&self) -> usize {
        wait_until("a leader", || {
            let is_leader = |node: &usize| self.status(*node)["leads"] == true;
            (0..self.nodes.len()).find(is_leader).ok_or("no leader")
        })
    }

    /// Puts a job through node `from`, and asserts that a worker on node `to` reserves it.
    pub fn put_and_reserve(&self, from: usize, to: usize, body: &str) {
        let tube = TubeName::parse(b"moving").expect("a valid tube name");
        let mut producer = Client::for_tube(self.address(from), &tube).expect("a client");
        let job = producer.put(body, 0).expect("a put");
        let mut worker = Client::for_tube(self.address(to), &tube).expect("a client");
        let reserved = worker
            .reserve(5)
            .expect("a reserve")
            .map(|reservation| reservation.0);
        assert_eq!(reserved, Some(job));
    }
}
