use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::PathBuf,
    process::ExitStatus,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use trellis_testkit::process::{LaunchConfig, NodeProcess, free_base_port};

use crate::Mount;

/// Nodes of a story's cluster.
pub(super) const NODES: usize = 3;

/// How long the nodes may take until all are ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How a cluster is made.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterConfig {
    /// The `trellis` to run.
    pub(super) trellis_program: PathBuf,
    /// The `trellis-chaos-disk` to mount with.
    pub(super) disk_program: PathBuf,
    /// Settings of every node, KEY=VALUE.
    pub(super) settings: Vec<String>,
    /// Whether syncs of the layers wait for the disk beneath.
    pub(super) sync_backing_files: bool,
}

/// Three nodes, each with its data folder on a disk of its own that can be broken.
pub(super) struct Cluster {
    // Processes first, then the disks that they have open.
    nodes: Vec<NodeProcess>,
    disks: Vec<Mount>,
    _dir: TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for disk in &self.disks {
            // Who hangs in a sync cannot die.
            let _ = disk.send("off all");
        }
        self.nodes.clear();
    }
}

impl Cluster {
    /// Mounts three disks, starts three nodes on them, and waits until all are ready.
    pub(super) fn start(config: ClusterConfig) -> Result<Self> {
        let dir = TempDir::with_prefix("trellis-disks-")?;
        let (base_port, mut nodes, mut disks) = (free_base_port()?, Vec::new(), Vec::new());
        for node in 0..NODES as u16 {
            let mount_point = dir.path().join(format!("node-{node}"));
            let work_dir = dir.path().join(format!("disk-{node}"));
            disks.push(Mount::spawn(
                &config.disk_program,
                &mount_point,
                &work_dir,
                config.sync_backing_files,
            )?);
            let (port, name) = (base_port + 10 * node, format!("trellis-{node}"));
            nodes.push(LaunchConfig::at(
                Ipv4Addr::LOCALHOST,
                port,
                &config.trellis_program,
                name,
                mount_point,
            ));
        }
        let members: Vec<_> = nodes
            .iter()
            .map(|node_config| format!("{}={}", node_config.name, node_config.peers))
            .collect();
        let settings = ["log=warn"]
            .into_iter()
            .chain(config.settings.iter().map(String::as_str));
        let flags: Vec<_> = settings.map(|pair| format!("--set={pair}")).collect();
        let nodes = nodes.into_iter().map(|launch| {
            NodeProcess::new(LaunchConfig {
                initial_members: members.clone(),
                flags: flags.clone(),
                ..launch
            })
        });
        let mut cluster = Self {
            nodes: nodes.collect(),
            disks,
            _dir: dir,
        };
        for node in 0..NODES {
            cluster.start_node(node)?;
        }
        cluster.wait_until_ready(&[0, 1, 2])?;
        Ok(cluster)
    }

    /// What a history calls a node.
    pub(super) fn name(node: usize) -> String {
        format!("n{node}")
    }

    /// Where a node's clients connect.
    pub(super) fn client_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.clients
    }

    /// A node's admin port.
    pub(super) fn admin_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.admin
    }

    /// A node's disk.
    pub(super) fn disk(&self, node: usize) -> &Mount {
        &self.disks[node]
    }

    /// What a node has said since it was started last.
    pub(super) fn log(&self, node: usize) -> String {
        self.nodes[node].log()
    }

    /// The last lines of every node.
    pub(super) fn log_tails(&self) -> String {
        let log_tail =
            |node: &NodeProcess| format!("-- {}\n{}\n", node.launch.name, node.log_tail(12));
        self.nodes.iter().map(log_tail).collect()
    }

    /// Starts a node that does not run.
    pub(super) fn start_node(&mut self, node: usize) -> Result<()> {
        Ok(self.nodes[node].start()?)
    }

    pub(super) fn has_exited(&mut self, node: usize) -> bool {
        !self.nodes[node].is_alive()
    }

    /// Runs an offline command on a node's data directory, and returns its output.
    pub(super) fn run_offline(&self, node: usize, args: &[&str]) -> Result<String> {
        let launch = &self.nodes[node].launch;
        let mut command = launch.command();
        let output = command
            .args(args)
            .arg("--data-dir")
            .arg(&launch.data_dir)
            .output()?;
        if !output.status.success() {
            bail!("{args:?}: {output:?}");
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// SIGKILL, SIGSTOP, SIGCONT …
    pub(super) fn signal(&self, node: usize, signal: Signal) {
        // It may have ended by itself.
        let _ = self.nodes[node].signal(signal);
    }

    /// Waits until a process is gone; how it ended.
    pub(super) fn wait_for_exit(&mut self, node: usize, timeout: Duration) -> Result<ExitStatus> {
        let status = self.nodes[node].wait_for_exit(timeout);
        status.with_context(|| self.log_tails())
    }

    /// kill -9 at one moment, then the power of their disks, then it comes back. What was lost, by node. Each disk has
    /// a seed of its own.
    pub(super) fn cut_power(
        &mut self,
        nodes: &[usize],
        options: &str,
        seed: u64,
    ) -> Result<Vec<Value>> {
        for node in nodes {
            self.signal(*node, Signal::KILL);
        }
        let mut losses = Vec::new();
        for node in nodes {
            let seed = seed.wrapping_add(*node as u64);
            losses.push(
                self.disks[*node].send(&format!("cut {options} seed={seed}"))?["lost"].clone(),
            );
        }
        for node in nodes {
            self.disks[*node].send("off all")?;
            self.wait_for_exit(*node, Duration::from_secs(10))?;
        }
        Ok(losses)
    }

    /// Waits until these nodes say that they are ready and take connections.
    pub(super) fn wait_until_ready(&mut self, nodes: &[usize]) -> Result<Duration> {
        let start = Instant::now();
        for node in nodes {
            while !self.is_ready(*node) {
                if !self.nodes[*node].is_alive() {
                    bail!("node {node} ended\n{}", self.log_tails());
                }
                if start.elapsed() > READY_TIMEOUT {
                    bail!(
                        "node {node} is not ready within {READY_TIMEOUT:?}\n{}",
                        self.log_tails()
                    );
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(start.elapsed())
    }

    /// Whether a node says that it is ready, and lets clients in.
    pub(super) fn is_ready(&self, node: usize) -> bool {
        trellis_tests::get(self.admin_address(node), "/readyz").is_ok()
            && TcpStream::connect_timeout(&self.client_address(node), Duration::from_secs(1))
                .is_ok()
    }

    /// A node's own view of the cluster.
    pub(super) fn status(&self, node: usize) -> io::Result<Value> {
        trellis_tests::status(self.admin_address(node))
    }

    /// Who leads, as these nodes agree.
    pub(super) fn leader(&self, nodes: &[usize]) -> Result<usize> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let all_stats: Vec<_> = nodes
                .iter()
                .map(|node| trellis_tests::stats(self.client_address(*node)))
                .collect();
            let is_leader = |stats: &io::Result<std::collections::BTreeMap<String, String>>| {
                let stats = stats.as_ref().ok()?;
                Some(stats.get("trellis-node")? == stats.get("trellis-leader")?)
            };
            let leaders: Vec<usize> = nodes
                .iter()
                .zip(&all_stats)
                .filter(|(_, stats)| is_leader(stats) == Some(true))
                .map(|(node, _)| *node)
                .collect();
            if let [leader] = leaders[..]
                && all_stats.iter().all(|stats| is_leader(stats).is_some())
            {
                return Ok(leader);
            }
            if Instant::now() > deadline {
                bail!(
                    "no one leader among {nodes:?}: {all_stats:?}\n{}",
                    self.log_tails()
                );
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
