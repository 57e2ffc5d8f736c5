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
use trellis_testkit::process::{Launch, NodeProcess, free_base_port};

use crate::Plug;

/// Nodes of a story's cluster.
pub(super) const NODES: usize = 3;

/// How long the nodes may take until all are ready.
const READY_MAX: Duration = Duration::from_secs(60);

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How a cluster is made.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    /// The `trellis` to run.
    pub(super) trellis: PathBuf,
    /// The `trellis-chaos-disk` to mount with.
    pub(super) layer: PathBuf,
    /// Settings of every node, KEY=VALUE.
    pub(super) set: Vec<String>,
    /// Whether syncs of the layers wait for the disk beneath.
    pub(super) syncs_beneath: bool,
}

/// Three nodes, each with its data folder on a disk of its own that can be broken.
pub(super) struct Cluster {
    // Processes first, then the disks that they have open.
    nodes: Vec<NodeProcess>,
    disks: Vec<Plug>,
    _folder: TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for disk in &self.disks {
            // Who hangs in a sync cannot die.
            let _ = disk.tell("off all");
        }
        self.nodes.clear();
    }
}

impl Cluster {
    /// Mounts three disks, starts three nodes on them, and waits until all are ready.
    pub(super) fn start(plan: Plan) -> Result<Self> {
        let folder = TempDir::with_prefix("trellis-disks-")?;
        let (base_port, mut nodes, mut disks) = (free_base_port()?, Vec::new(), Vec::new());
        for node in 0..NODES as u16 {
            let mount = folder.path().join(format!("node-{node}"));
            let objects = folder.path().join(format!("disk-{node}"));
            disks.push(Plug::mount(
                &plan.layer,
                &mount,
                &objects,
                plan.syncs_beneath,
            )?);
            let (port, name) = (base_port + 10 * node, format!("trellis-{node}"));
            nodes.push(Launch::at(
                Ipv4Addr::LOCALHOST,
                port,
                &plan.trellis,
                name,
                mount,
            ));
        }
        let members: Vec<_> = nodes
            .iter()
            .map(|it| format!("{}={}", it.name, it.peers))
            .collect();
        let settings = ["log=warn"]
            .into_iter()
            .chain(plan.set.iter().map(String::as_str));
        let flags: Vec<_> = settings.map(|pair| format!("--set={pair}")).collect();
        let nodes = nodes.into_iter().map(|launch| {
            NodeProcess::new(Launch {
                initial_members: members.clone(),
                flags: flags.clone(),
                ..launch
            })
        });
        let mut cluster = Self {
            nodes: nodes.collect(),
            disks,
            _folder: folder,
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
    pub(super) fn clients(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.clients
    }

    /// A node's admin port.
    pub(super) fn admin(&self, node: usize) -> SocketAddr {
        self.nodes[node].launch.admin
    }

    /// A node's disk.
    pub(super) fn disk(&self, node: usize) -> &Plug {
        &self.disks[node]
    }

    /// What a node has said since it was started last.
    pub(super) fn log(&self, node: usize) -> String {
        self.nodes[node].log()
    }

    /// The last lines of every node.
    pub(super) fn last_words(&self) -> String {
        let words =
            |node: &NodeProcess| format!("-- {}\n{}\n", node.launch.name, node.last_words(12));
        self.nodes.iter().map(words).collect()
    }

    /// Starts a node that does not run.
    pub(super) fn start_node(&mut self, node: usize) -> Result<()> {
        Ok(self.nodes[node].start()?)
    }

    pub(super) fn has_ended(&mut self, node: usize) -> bool {
        !self.nodes[node].is_alive()
    }

    /// Runs an offline command on a node's data directory, and returns its output.
    pub(super) fn run(&self, node: usize, words: &[&str]) -> Result<String> {
        let launch = &self.nodes[node].launch;
        let mut command = launch.command();
        let output = command
            .args(words)
            .arg("--data-dir")
            .arg(&launch.data_dir)
            .output()?;
        if !output.status.success() {
            bail!("{words:?}: {output:?}");
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// SIGKILL, SIGSTOP, SIGCONT …
    pub(super) fn signal(&self, node: usize, signal: Signal) {
        // It may have ended by itself.
        let _ = self.nodes[node].signal(signal);
    }

    /// Waits until a process is gone; how it ended.
    pub(super) fn wait_for_end(&mut self, node: usize, within: Duration) -> Result<ExitStatus> {
        let ended = self.nodes[node].wait_for_end(within);
        ended.with_context(|| self.last_words())
    }

    /// kill -9 at one moment, then the power of their disks, then it comes back. What was lost, by node. Each disk has
    /// a seed of its own.
    pub(super) fn cut_power(
        &mut self,
        nodes: &[usize],
        how: &str,
        seed: u64,
    ) -> Result<Vec<Value>> {
        for node in nodes {
            self.signal(*node, Signal::KILL);
        }
        let mut lost = Vec::new();
        for node in nodes {
            let seed = seed.wrapping_add(*node as u64);
            lost.push(self.disks[*node].tell(&format!("cut {how} seed={seed}"))?["lost"].clone());
        }
        for node in nodes {
            self.disks[*node].tell("off all")?;
            self.wait_for_end(*node, Duration::from_secs(10))?;
        }
        Ok(lost)
    }

    /// Waits until these nodes say that they are ready and take connections.
    pub(super) fn wait_until_ready(&mut self, nodes: &[usize]) -> Result<Duration> {
        let begin = Instant::now();
        for node in nodes {
            while !self.is_ready(*node) {
                if !self.nodes[*node].is_alive() {
                    bail!("node {node} ended\n{}", self.last_words());
                }
                if begin.elapsed() > READY_MAX {
                    bail!(
                        "node {node} is not ready within {READY_MAX:?}\n{}",
                        self.last_words()
                    );
                }
                thread::sleep(LOOK_EVERY);
            }
        }
        Ok(begin.elapsed())
    }

    /// Whether a node says that it is ready, and lets clients in.
    pub(super) fn is_ready(&self, node: usize) -> bool {
        trellis_tests::get(self.admin(node), "/readyz").is_ok()
            && TcpStream::connect_timeout(&self.clients(node), Duration::from_secs(1)).is_ok()
    }

    /// A node's own view of the cluster.
    pub(super) fn status(&self, node: usize) -> io::Result<Value> {
        trellis_tests::status(self.admin(node))
    }

    /// Who leads, as these nodes agree.
    pub(super) fn leader(&self, among: &[usize]) -> Result<usize> {
        let until = Instant::now() + READY_MAX;
        loop {
            let said: Vec<_> = among
                .iter()
                .map(|node| trellis_tests::stats(self.clients(*node)))
                .collect();
            let leads = |stats: &io::Result<std::collections::BTreeMap<String, String>>| {
                let stats = stats.as_ref().ok()?;
                Some(stats.get("trellis-node")? == stats.get("trellis-leader")?)
            };
            let leaders: Vec<usize> = among
                .iter()
                .zip(&said)
                .filter(|(_, stats)| leads(stats) == Some(true))
                .map(|(node, _)| *node)
                .collect();
            if let [leader] = leaders[..]
                && said.iter().all(|stats| leads(stats).is_some())
            {
                return Ok(leader);
            }
            if Instant::now() > until {
                bail!(
                    "no one leader among {among:?}: {said:?}\n{}",
                    self.last_words()
                );
            }
            thread::sleep(LOOK_EVERY);
        }
    }
}
