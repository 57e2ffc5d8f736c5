//! A cluster of three server processes on loopback, each with its own faulty file system.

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

/// The number of nodes in the cluster.
pub(super) const NODES: usize = 3;

/// How long the nodes may take to become ready, or to have a leader.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The programs and settings with which a [`Cluster`] is started.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterConfig {
    /// The path of `trellis`.
    pub(super) trellis_program: PathBuf,
    /// The path of `trellis-chaos-disk`, which serves the mounts.
    pub(super) disk_program: PathBuf,
    /// Additional settings for every node, as `KEY=VALUE`.
    pub(super) settings: Vec<String>,
    /// Whether syncs also wait for the real disk.
    pub(super) sync_backing_files: bool,
}

/// Three nodes, each with its data directory on its own faulty file system.
pub(super) struct Cluster {
    // Fields are dropped in order, so the processes end before their file systems are unmounted.
    nodes: Vec<NodeProcess>,
    disks: Vec<Mount>,
    _dir: TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for disk in &self.disks {
            // A process that is blocked in a sync cannot exit, so remove the rules first.
            let _ = disk.send("off all");
        }
        self.nodes.clear();
    }
}

impl Cluster {
    /// Mounts three file systems, starts a node on each, and waits until all nodes are ready.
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

    /// Returns the node's name in the history.
    pub(super) fn name(node: usize) -> String {
        format!("n{node}")
    }

    /// Returns the address of the node's beanstalkd port.
    pub(super) fn client_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.clients
    }

    pub(super) fn admin_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.admin
    }

    /// Returns the file system that holds the node's data directory.
    pub(super) fn disk(&self, node: usize) -> &Mount {
        &self.disks[node]
    }

    /// Returns the node's log output since its latest start.
    pub(super) fn log(&self, node: usize) -> String {
        self.nodes[node].log()
    }

    /// Returns the end of each node's log, for error messages.
    pub(super) fn log_tails(&self) -> String {
        let log_tail =
            |node: &NodeProcess| format!("-- {}\n{}\n", node.launch.name, node.log_tail(12));
        self.nodes.iter().map(log_tail).collect()
    }

    /// Starts a node that is not running, without waiting for it to become ready.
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

    /// Sends a signal to the node's process.
    pub(super) fn signal(&self, node: usize, signal: Signal) {
        // The process may already have exited.
        let _ = self.nodes[node].signal(signal);
    }

    /// Waits for the node's process to exit. The error for a timeout includes the end of each node's log.
    pub(super) fn wait_for_exit(&mut self, node: usize, timeout: Duration) -> Result<ExitStatus> {
        let status = self.nodes[node].wait_for_exit(timeout);
        status.with_context(|| self.log_tails())
    }

    /// Kills the nodes and then cuts the power of their disks. `options` are passed to the command `cut`, with a
    /// different seed for each disk.
    ///
    /// Returns what each disk lost. The nodes stay stopped, and their fault rules are removed.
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

    /// Waits until these nodes are ready, and returns the time that took. Fails early if the node that it is waiting
    /// for exits.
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

    /// Returns whether the node passes its readiness probe and accepts client connections.
    pub(super) fn is_ready(&self, node: usize) -> bool {
        trellis_tests::get(self.admin_address(node), "/readyz").is_ok()
            && TcpStream::connect_timeout(&self.client_address(node), Duration::from_secs(1))
                .is_ok()
    }

    /// Returns the status that the node reports on its admin port.
    pub(super) fn status(&self, node: usize) -> io::Result<Value> {
        trellis_tests::status(self.admin_address(node))
    }

    /// Waits until all of `nodes` respond to `stats` and exactly one claims to be the leader, and returns that node.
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
