use std::{
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
};

use serde_json::Value;
use tempfile::TempDir;
use trellis_testkit::process::{
    Launch, NodeProcess, free_base_port, temporary_folder, trellis_binary,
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
    pub listed: bool,
    // Behind those who use it.
    _folder: TempDir,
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
        nodes.run_all();
        nodes
    }

    /// As [`Self::start`], and nothing runs yet.
    ///
    /// # Panics
    ///
    /// There is no free port, or no room for a folder.
    pub fn prepare(count: u16, program: &Path) -> Self {
        let base = free_base_port().expect("ports");
        let folder = temporary_folder().expect("a folder");
        let node = |node| {
            let name = format!("trellis-{node}");
            let data_dir = folder.path().join(format!("node-{node}"));
            let port = base + 10 * node;
            NodeProcess::new(Launch::at(
                Ipv4Addr::LOCALHOST,
                port,
                program,
                name,
                data_dir,
            ))
        };
        Self {
            nodes: (0..count).map(node).collect(),
            listed: true,
            _folder: folder,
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
    pub fn launch(&mut self, node: usize) -> &mut Launch {
        &mut self.nodes[node].launch
    }

    /// Starts all nodes and waits until they serve.
    ///
    /// # Panics
    ///
    /// They don't get ready within 30 s.
    pub fn run_all(&mut self) {
        for node in 0..self.nodes.len() {
            self.run(node);
        }
        self.wait_until_all_serve();
    }

    /// Starts the node; it knows of all peers where they are said to be now.
    ///
    /// # Panics
    ///
    /// The program can't be run.
    pub fn run(&mut self, node: usize) {
        let members = match self.listed {
            true => self.members(),
            false => Vec::new(),
        };
        self.launch(node).initial_members = members;
        self.nodes[node].start().expect("it can be run");
    }

    /// All of them with their peer addresses, as `initial_members` has them.
    pub fn members(&self) -> Vec<String> {
        let launches = self.nodes.iter().map(|node| &node.launch);
        launches
            .map(|it| format!("{}={}", it.name, it.peers))
            .collect()
    }

    /// kill -9.
    ///
    /// # Panics
    ///
    /// It does not run.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].kill().expect("it lived");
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
        self.wait_until_it_ends(node)
    }

    /// Waits until the node has ended by itself.
    ///
    /// # Panics
    ///
    /// It was not started, or does not end within 30 s.
    pub fn wait_until_it_ends(&mut self, node: usize) -> ExitStatus {
        let ended = self.nodes[node].wait_for_end(std::time::Duration::from_secs(30));
        ended.expect("an end")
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
    pub fn wait_until_all_serve(&self) {
        wait_for("node that is ready, of all", || {
            let seen: Vec<_> = (0..self.nodes.len()).map(|it| self.status(it)).collect();
            let ready = seen.iter().all(|it| it["ready"] == true);
            // A door opens a moment after the node says that it is ready.
            let open = |it| TcpStream::connect(self.address(it)).is_ok();
            if ready && (0..seen.len()).all(open) {
                Ok(())
            } else {
                let said = self.nodes.iter().map(|node| node.last_words(10));
                Err((seen, said.collect::<Vec<_>>()))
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
            let leads = |node: &usize| self.status(*node)["leads"] == true;
            (0..self.nodes.len()).find(leads).ok_or("nobody leads")
        })
    }

    /// Puts at one node and reserves at the other.
    ///
    /// # Panics
    ///
    /// Either answers anything else.
    pub fn work(&self, from: usize, to: usize, body: &str) {
        let tube = TubeName::parse(b"moving").expect("a good name");
        let mut producer = Client::at_tube(self.address(from), &tube).expect("a client");
        let job = producer.put(body, 0).expect("a put");
        let mut worker = Client::at_tube(self.address(to), &tube).expect("a client");
        let found = worker.reserve(5).expect("a reserve").map(|it| it.0);
        assert_eq!(found, Some(job));
    }
}
