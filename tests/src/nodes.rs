use std::{
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
};

use serde_json::Value;
use tempfile::TempDir;
use trellis_testkit::process::{
    LaunchConfig, NodeProcess, free_base_port, temporary_dir, trellis_binary,
};
use trellis_types::TubeName;

use crate::{Client, status, wait_for};

/// Nodes of one cluster that are started one by one, each as it is told.
///
/// [`trellis_testkit::process::Cluster`] is for tests to which all nodes are alike.
#[derive(Debug)]
pub struct Nodes {
    /// Each node, with what it is started with.
    pub nodes: Vec<NodeProcess>,
    /// Whether each node's configuration names all of them; else only its flags do.
    pub list_initial_members: bool,
    // Behind those who use it.
    _dir: TempDir,
}

impl Nodes {
    /// A cluster of `count` nodes (at most 3) that all serve.
    ///
    /// # Panics
    ///
    /// They don't get ready within 30 s.
    pub fn start(count: u16) -> Self {
        let binary = trellis_binary().expect("the binary was built");
        let mut nodes = Self::prepare(count, &binary);
        nodes.start_all();
        nodes
    }

    /// As [`Self::start`], and nothing runs yet.
    ///
    /// # Panics
    ///
    /// There is no free port, or no room for a folder.
    pub fn prepare(count: u16, program: &Path) -> Self {
        let base = free_base_port().expect("ports");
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

    /// As many nodes with copies of these data folders, as they are now, at ports of their own. They are
    /// told of each other, and none runs.
    ///
    /// # Panics
    ///
    /// The folders can't be copied.
    pub fn copy(&self) -> Self {
        let copies = Self::prepare(self.nodes.len() as u16, &self.nodes[0].launch.binary);
        for (from, to) in self.nodes.iter().zip(&copies.nodes) {
            let (from, to) = (&from.launch.data_dir, &to.launch.data_dir);
            let copied = Command::new("cp").arg("-r").args([from, to]).status();
            assert!(copied.is_ok_and(|status| status.success()));
        }
        copies
    }

    /// What the node is started with, next time.
    pub fn launch(&mut self, node: usize) -> &mut LaunchConfig {
        &mut self.nodes[node].launch
    }

    /// Starts all nodes and waits until they serve.
    ///
    /// # Panics
    ///
    /// They don't get ready within 30 s.
    pub fn start_all(&mut self) {
        for node in 0..self.nodes.len() {
            self.start_node(node);
        }
        self.wait_until_ready();
    }

    /// Starts the node; it knows of all peers where they are said to be now.
    ///
    /// # Panics
    ///
    /// The program can't be run.
    pub fn start_node(&mut self, node: usize) {
        let members = match self.list_initial_members {
            true => self.members(),
            false => Vec::new(),
        };
        self.launch(node).initial_members = members;
        self.nodes[node].start().expect("the node starts");
    }

    /// All of them with their peer addresses, as `initial_members` has them.
    pub fn members(&self) -> Vec<String> {
        let launches = self.nodes.iter().map(|node| &node.launch);
        launches
            .map(|launch| format!("{}={}", launch.name, launch.peers))
            .collect()
    }

    /// kill -9.
    ///
    /// # Panics
    ///
    /// It does not run.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].kill().expect("the node was running");
    }

    /// Sends a signal to the node.
    ///
    /// # Panics
    ///
    /// It does not run.
    pub fn signal(&self, node: usize, signal: rustix::process::Signal) {
        self.nodes[node].signal(signal).expect("a running node");
    }

    /// Tells the node to stop in good order and waits until it has.
    ///
    /// # Panics
    ///
    /// It is not running, or does not stop within 30 s.
    pub fn stop(&mut self, node: usize) -> ExitStatus {
        self.signal(node, rustix::process::Signal::TERM);
        self.wait_for_exit(node)
    }

    /// Waits until the node has ended by itself.
    ///
    /// # Panics
    ///
    /// It was not started, or does not end within 30 s.
    pub fn wait_for_exit(&mut self, node: usize) -> ExitStatus {
        let status = self.nodes[node].wait_for_exit(std::time::Duration::from_secs(30));
        status.expect("the node exits in time")
    }

    /// Where the node has its data.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.nodes[node].launch.data_dir.clone()
    }

    /// What the node has said since it was started last.
    pub fn log(&self, node: usize) -> String {
        self.nodes[node].log()
    }

    /// Where clients connect to the node.
    pub fn address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.clients
    }

    /// Where the node answers health and admin requests.
    pub fn admin_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.admin
    }

    /// What `/v1/status` says; null if it says nothing.
    pub fn status(&self, node: usize) -> Value {
        status(self.admin_address(node)).unwrap_or_default()
    }

    /// Waits until every node is ready and lets clients in.
    ///
    /// # Panics
    ///
    /// That takes longer than 30 s.
    pub fn wait_until_ready(&self) {
        wait_for("node that is ready, of all", || {
            let statuses: Vec<_> = (0..self.nodes.len())
                .map(|node| self.status(node))
                .collect();
            let ready = statuses.iter().all(|node| node["ready"] == true);
            // A door opens a moment after the node says that it is ready.
            let accepts_clients = |node| TcpStream::connect(self.address(node)).is_ok();
            if ready && (0..statuses.len()).all(accepts_clients) {
                Ok(())
            } else {
                let logs = self.nodes.iter().map(|process| process.log_tail(10));
                Err((statuses, logs.collect::<Vec<_>>()))
            }
        });
    }

    /// The node that leads.
    ///
    /// # Panics
    ///
    /// Nobody does for 30 s.
    pub fn leader(&self) -> usize {
        wait_for("leader", || {
            let is_leader = |node: &usize| self.status(*node)["leads"] == true;
            (0..self.nodes.len()).find(is_leader).ok_or("nobody leads")
        })
    }

    /// Puts at one node and reserves at the other.
    ///
    /// # Panics
    ///
    /// Either answers anything else.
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
