//! A cluster on loopback, run by `trellis local`.

use std::{
    fs,
    io::{self, BufRead, BufReader},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{Timers, port::free_base_port_for, trellis_binary};
use crate::poll_until;

/// How long a cluster may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long `trellis local` may take to stop before it is killed. It also limits the wait for the
/// ports of killed nodes.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of a [`Cluster`]. The default is one node of the binary under test, which is not
/// restarted if it exits, with [tolerant timers](Timers::Tolerant).
#[derive(Clone, Debug)]
#[must_use]
pub struct ClusterBuilder {
    binary: Option<PathBuf>,
    nodes_per_group: u16,
    groups: u16,
    auto_restart: bool,
    /// The timers that the test has chosen, if any.
    timers: Option<Timers>,
    settings: Vec<(String, String)>,
}

impl ClusterBuilder {
    /// Runs `binary` instead of [`trellis_binary`].
    pub fn binary(mut self, binary: &Path) -> Self {
        self.binary = Some(binary.to_owned());
        self
    }

    /// Sets the number of nodes in each Raft group.
    pub fn nodes(mut self, nodes: u16) -> Self {
        self.nodes_per_group = nodes;
        self
    }

    /// Sets the number of Raft groups. The nodes are numbered group by group.
    pub fn groups(mut self, groups: u16) -> Self {
        self.groups = groups;
        self
    }

    /// Makes `trellis local` restart a node three seconds after it exits.
    pub fn auto_restart(mut self) -> Self {
        self.auto_restart = true;
        self
    }

    /// Chooses the nodes' timeouts. A test must call this before it can kill or freeze a node, so
    /// that it does not test failover with the long timeouts of [`Timers::Tolerant`] by accident.
    pub fn timers(mut self, timers: Timers) -> Self {
        self.timers = Some(timers);
        self
    }

    /// Adds settings for all nodes, as environment variables.
    pub fn settings(mut self, settings: &[(&str, &str)]) -> Self {
        let to_owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        self.settings.extend(settings.iter().map(to_owned));
        self
    }

    /// Starts the cluster and waits until `trellis local` prints "cluster ready". If it does not,
    /// the error includes its output and log.
    pub fn start(self) -> io::Result<Cluster> {
        let base_port = free_base_port_for(self.nodes_per_group * self.groups)?;
        let dir = TempDir::with_prefix("trellis-cluster-")?;
        let mut cluster = Cluster {
            local: self.spawn(base_port, dir.path())?,
            options: self,
            base_port,
            dir,
        };
        cluster.wait_until_ready()?;
        Ok(cluster)
    }

    fn spawn(&self, base_port: u16, dir: &Path) -> io::Result<Child> {
        let binary = self.binary.clone().map_or_else(trellis_binary, Ok)?;
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(dir.join("log"))?;
        let mut local = super::clean_command(&binary);
        local.envs(self.timers.unwrap_or(Timers::Tolerant).variables(&binary));
        local.envs(self.settings.iter().cloned());
        local.args(["local", "--nodes", &self.nodes_per_group.to_string()]);
        if self.groups > 1 {
            local.args(["--groups", &self.groups.to_string()]);
        }
        if !self.auto_restart {
            local.arg("--no-restart");
        }
        local
            .arg("--data-dir")
            .arg(dir.join("data"))
            .args(["--base-port", &base_port.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
    }
}

/// A `trellis local` process and its nodes. Dropping it stops them all.
///
/// Use [`Nodes`](super::Nodes) to configure, start or stop nodes individually.
pub struct Cluster {
    local: Child,
    options: ClusterBuilder,
    base_port: u16,
    dir: TempDir,
}

impl Cluster {
    /// Returns the default options.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder {
            binary: None,
            nodes_per_group: 1,
            groups: 1,
            auto_restart: false,
            timers: None,
            settings: Vec::new(),
        }
    }

    /// Starts one group of `nodes` nodes of `binary`, with the default options otherwise.
    pub fn start(binary: &Path, nodes: u16) -> io::Result<Self> {
        Self::builder().binary(binary).nodes(nodes).start()
    }

    /// Sends SIGKILL to all nodes, then restarts the cluster with the same ports and data, and
    /// waits until it is ready.
    pub fn kill_all_and_restart(&mut self) -> io::Result<()> {
        // Kill `trellis local` first, so that it cannot restart a node.
        self.local.kill()?;
        self.local.wait()?;
        for node in 0..self.nodes() {
            // The node may be dead already.
            let _ = self.signal(node, Signal::KILL);
        }
        // A port becomes free only when the last thread of its process has exited.
        let ports = (0..self.nodes()).flat_map(|node| [0, 1, 2, 3].map(|port| 10 * node + port));
        for port in ports.map(|port| self.base_port + port) {
            let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, port));
            poll_until(STOP_TIMEOUT, Duration::from_millis(5), bind).map_err(|error| {
                io::Error::other(format!("port {port} is not free after SIGKILL: {error}"))
            })?;
        }
        self.local = self.options.spawn(self.base_port, self.dir.path())?;
        self.wait_until_ready()
    }

    fn wait_until_ready(&mut self) -> io::Result<()> {
        let stdout = self.local.stdout.take();
        let log_path = self.dir.path().join("log");
        let (sender, receiver) = mpsc::channel();
        // The thread keeps reading after the cluster is ready, so that the pipe never fills up.
        thread::spawn(move || {
            for line in stdout
                .into_iter()
                .flat_map(|out| BufReader::new(out).lines())
            {
                let Ok(line) = line else { return };
                let _ = sender.send(line);
            }
        });
        let deadline = Instant::now() + READY_TIMEOUT;
        let mut lines = Vec::new();
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match receiver.recv_timeout(remaining) {
                Ok(line) if line.contains("cluster ready") => return Ok(()),
                Ok(line) => lines.push(line),
                Err(error) => {
                    let log = fs::read_to_string(&log_path).unwrap_or_default();
                    return Err(io::Error::other(format!(
                        "the cluster is not ready ({error}); output: {lines:#?}\n{log}"
                    )));
                }
            }
        }
    }

    /// Returns the node's beanstalkd address. Nodes are numbered from 0.
    pub fn address(&self, node: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.base_port + 10 * node).into()
    }

    /// Returns the address of the node's admin port, which also serves the health checks.
    pub fn admin_address(&self, node: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.base_port + 10 * node + 2).into()
    }

    /// Returns the address of the node's HTTP API.
    pub fn api_address(&self, node: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.base_port + 10 * node + 3).into()
    }

    /// Returns the number of nodes in all groups together.
    pub fn nodes(&self) -> u16 {
        self.options.nodes_per_group * self.options.groups
    }

    /// Returns the parent of the nodes' data directories.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Reads the node's PID from the `pid` file in its data directory.
    pub fn pid(&self, node: u16) -> io::Result<Pid> {
        let text = fs::read_to_string(self.data_dir().join(format!("node-{node}/pid")))?;
        let pid = text.trim().parse().ok().and_then(Pid::from_raw);
        pid.ok_or_else(|| io::Error::other(format!("invalid PID {text:?}")))
    }

    /// Sends SIGKILL to the node, without waiting for it to exit. Panics unless the test has chosen
    /// its [timers](ClusterBuilder::timers).
    #[track_caller]
    pub fn kill(&self, node: u16) -> io::Result<()> {
        self.assert_timers_are_chosen();
        self.signal(node, Signal::KILL)
    }

    /// Sends SIGSTOP and waits until the node has stopped. Its sockets stay open, but it no longer
    /// reads or writes them. Panics unless the test has chosen its
    /// [timers](ClusterBuilder::timers).
    #[track_caller]
    pub fn freeze(&self, node: u16) -> io::Result<()> {
        self.assert_timers_are_chosen();
        super::freeze(self.pid(node)?)
    }

    /// Resumes a frozen node with SIGCONT.
    pub fn thaw(&self, node: u16) -> io::Result<()> {
        self.signal(node, Signal::CONT)
    }

    #[track_caller]
    fn assert_timers_are_chosen(&self) {
        assert!(
            self.options.timers.is_some(),
            "a test that injects a fault must choose its timers: add `.timers(Timers::Production)`"
        );
    }

    fn signal(&self, node: u16, signal: Signal) -> io::Result<()> {
        Ok(kill_process(self.pid(node)?, signal)?)
    }

    /// Returns what `trellis local` and its nodes have written to standard error so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let pids: Vec<_> = (0..self.nodes())
            .filter_map(|node| self.pid(node).ok())
            .collect();
        for pid in &pids {
            // A frozen node could not handle the shutdown signal.
            let _ = kill_process(*pid, Signal::CONT);
        }
        if let Some(pid) = i32::try_from(self.local.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while matches!(self.local.try_wait(), Ok(None)) && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(20));
        }
        if matches!(self.local.try_wait(), Ok(None)) {
            let _ = self.local.kill();
            let _ = self.local.wait();
            // The nodes may have outlived `trellis local`. Their PIDs were read just now from this
            // cluster's own files.
            for pid in pids {
                let _ = kill_process(pid, Signal::KILL);
            }
        }
    }
}
