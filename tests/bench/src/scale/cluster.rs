//! A local Trellis cluster for the scale experiments, with its CPU, memory and disk usage, and the
//! loads that the experiments share.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

use crate::measurement::{RunResult, cpu_seconds, rss_bytes};
use crate::plan::{Load, Mix, Plan};
use crate::servers::{ADMIN_PORT_OFFSET, Cgroup, Launcher, Server, api_address, find_leader};
use crate::{drive, servers};

/// A local cluster that can be stopped and restarted with the same data and ports.
pub(super) struct Cluster {
    program: PathBuf,
    nodes: u16,
    launcher: Launcher,
    settings: Vec<String>,
    base_port: u16,
    server: Option<Server>,
    /// The cgroup of each node, or empty if the nodes have no memory limit. Declared after
    /// `server`, so that the processes have exited when their cgroups are dropped.
    pub(super) cgroups: Vec<Cgroup>,
}

impl Cluster {
    /// Starts a cluster. `settings` are `key=value` pairs that override the default configuration.
    pub(super) fn start(
        program: &Path,
        nodes: u16,
        launcher: Launcher,
        settings: &[&str],
    ) -> anyhow::Result<Self> {
        Self::start_in_cgroups(program, nodes, launcher, settings, Vec::new())
    }

    /// Like [`Self::start`], with each node in one of `cgroups`, if there are any.
    pub(super) fn start_in_cgroups(
        program: &Path,
        nodes: u16,
        launcher: Launcher,
        settings: &[&str],
        cgroups: Vec<Cgroup>,
    ) -> anyhow::Result<Self> {
        let mut cluster = Self {
            program: program.to_owned(),
            nodes,
            launcher,
            settings: settings
                .iter()
                .map(|setting| (*setting).to_owned())
                .collect(),
            base_port: servers::free_ports(nodes * 10)?,
            server: None,
            cgroups,
        };
        cluster.start_nodes()?;
        Ok(cluster)
    }

    /// Starts two shards of one node each, and assigns the tubes that match `pattern` to shard 1.
    /// Such a cluster cannot be restarted.
    pub(super) fn two_shards(
        program: &Path,
        pattern: &str,
        launcher: Launcher,
        settings: &[&str],
    ) -> anyhow::Result<Self> {
        let settings: Vec<_> = settings.iter().map(ToString::to_string).collect();
        let server = Server::trellis_with_two_shards(program, 1, pattern, &settings, &launcher)?;
        Ok(Self {
            program: program.to_owned(),
            nodes: 1,
            launcher,
            settings,
            base_port: server.targets[0].parse::<SocketAddr>()?.port(),
            server: Some(server),
            cgroups: Vec::new(),
        })
    }

    /// Starts the nodes on the cluster's directory and ports. Returns the time until every node had
    /// accepted a put.
    pub(super) fn start_nodes(&mut self) -> anyhow::Result<Duration> {
        let start = Instant::now();
        let (program, settings, launcher) = (&self.program, &self.settings, &self.launcher);
        let server = if self.cgroups.is_empty() {
            Server::trellis_at(program, self.nodes, self.base_port, settings, launcher)?
        } else {
            Server::trellis_in_cgroups(program, &self.cgroups, self.base_port, settings, launcher)?
        };
        self.server = Some(server);
        Ok(start.elapsed())
    }

    /// Shuts the cluster down gracefully, and waits for it to exit.
    pub(super) fn stop(&mut self) {
        self.server = None;
    }

    /// Kills every node with `SIGKILL`.
    pub(super) fn kill(&mut self) {
        if let Some(server) = &self.server {
            server.kill_nodes();
        }
        self.server = None;
    }

    pub(super) fn targets(&self) -> Vec<String> {
        self.server
            .as_ref()
            .map(|server| server.targets.clone())
            .unwrap_or_default()
    }

    /// Returns the beanstalkd address of the leader.
    pub(super) fn leader(&self) -> anyhow::Result<String> {
        ensure!(self.server.is_some(), "the cluster is not running");
        let targets = self.targets();
        Ok(targets[find_leader(&targets)?].clone())
    }

    /// Runs `trellis` with the words of `line`, against the node that clients reach at `node`.
    pub(super) fn run_cli(&self, node: &str, line: &str) -> anyhow::Result<()> {
        let mut admin: SocketAddr = node.parse()?;
        admin.set_port(admin.port() + ADMIN_PORT_OFFSET);
        let variables = [
            ("TRELLIS_ADDR", format!("http://{admin}")),
            ("TRELLIS_API", api_address(node)?),
        ];
        self.launcher
            .run(&self.program, line.split(' '), &variables)
    }

    /// Replaces the data of the stopped cluster with a backup that [`Self::run_cli`] saved.
    pub(super) fn restore(&self, backup: &str) -> anyhow::Result<()> {
        let (program, launcher) = (&self.program, &self.launcher);
        servers::restore_first_node(program, self.nodes, self.base_port, backup, launcher)
    }

    /// Fails unless every node has loaded the library that slows its disk down.
    pub(super) fn check_slow_disk(&self) -> anyhow::Result<()> {
        let server = self.server.as_ref().context("the cluster is not running")?;
        server.check_slow_syncs()
    }

    /// Returns the directory with the stored state of node `index`.
    pub(super) fn state_dir(&self, index: u16) -> PathBuf {
        self.launcher
            .dir
            .join(format!("cluster/node-{index}/state"))
    }

    fn pids(&self) -> Vec<u32> {
        self.server.as_ref().map(Server::pids).unwrap_or_default()
    }

    /// Returns the resident memory of each node, in bytes.
    pub(super) fn rss(&self) -> Vec<f64> {
        let read = |pid| rss_bytes(pid).map_or(f64::NAN, |bytes| bytes as f64);
        self.pids().into_iter().map(read).collect()
    }

    /// Returns the CPU time that each node has used since it started.
    pub(super) fn cpu_seconds(&self) -> Vec<f64> {
        let read = |pid| cpu_seconds(pid).unwrap_or(f64::NAN);
        self.pids().into_iter().map(read).collect()
    }

    /// Returns the CPU time of all nodes, more precisely than [`Self::cpu_seconds`]. It includes
    /// threads that have exited, such as that of a backup.
    pub(super) fn cpu_time(&self) -> anyhow::Result<Duration> {
        let read = |pid: u32| {
            let clock = clock_getcpuclockid(Pid::from_raw(pid.cast_signed()))?;
            Ok(Duration::from(clock.now()?))
        };
        self.pids().into_iter().map(read).sum()
    }

    /// Returns the bytes that each node has written to storage since it started.
    pub(super) fn written_bytes(&self) -> Vec<f64> {
        self.pids().into_iter().map(process_written_bytes).collect()
    }

    /// Returns the disk space that the files of all nodes occupy.
    pub(super) fn disk_bytes(&self) -> u64 {
        disk_bytes(&self.launcher.dir.join("cluster"))
    }

    /// Runs `load` across all nodes. Any failed operation is an error.
    pub(super) fn run_load(&self, load: &Load) -> anyhow::Result<RunResult> {
        let result = drive::run(&Plan::new(&self.targets(), load, &[])?)?;
        ensure!(
            result.failed == 0,
            "{} operations failed: {}",
            result.failed,
            result.failures.join("; ")
        );
        Ok(result)
    }

    /// Sends a POST request to the admin port of node `index`, and returns the last line of the
    /// response. A status other than 200 is an error.
    pub(super) fn post(&self, index: u16, path: &str) -> anyhow::Result<String> {
        let port = self.base_port + 10 * index + ADMIN_PORT_OFFSET;
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
             Content-Length: 2\r\nConnection: close\r\n\r\n{{}}"
        );
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let status = response.lines().next().unwrap_or_default();
        let body = response.lines().last().unwrap_or(status);
        ensure!(status.contains(" 200"), "{path}: {body}");
        Ok(body.to_owned())
    }

    pub(super) fn nodes(&self) -> u16 {
        self.nodes
    }
}

/// Returns a closed-loop load of 256-byte jobs on one tube.
pub(super) fn closed_loop(mix: Mix, connections: usize, seconds: f64) -> Load {
    Load {
        protocol: drive::Protocol::Beanstalk,
        mix,
        connections,
        depth: 1,
        batch: 1,
        body_bytes: 256,
        tubes: 1,
        tube: None,
        rotate_tubes: 0,
        rate: None,
        warm_up: 1.0,
        seconds,
        threads: 1,
        timeout: 30.0,
    }
}

/// Returns the load of other clients, whose latency shows the effect of a disruptive event: an open
/// loop of 500 puts per second.
pub(super) fn background_load(seconds: f64) -> Load {
    Load {
        depth: 256,
        rate: Some(500.0),
        ..closed_loop(Mix::Put, 15, seconds)
    }
}

fn process_written_bytes(pid: u32) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("write_bytes: "));
    line.and_then(|value| value.trim().parse().ok())
        .unwrap_or(f64::NAN)
}

/// Returns the disk space that the files under `dir` occupy. A file that is deleted during the scan
/// may be skipped.
fn disk_bytes(dir: &Path) -> u64 {
    use std::collections::BTreeSet;
    use std::os::unix::fs::MetadataExt;

    fn walk(dir: &Path, visited_inodes: &mut BTreeSet<u64>) -> u64 {
        let mut sum = 0;
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else {
                continue;
            };
            if metadata.is_dir() {
                sum += walk(&entry.path(), visited_inodes);
            } else if visited_inodes.insert(metadata.ino()) {
                // Count each inode once, because a snapshot's files are hard links to those of the
                // stored state.
                sum += metadata.blocks() * 512;
            }
        }
        sum
    }
    walk(dir, &mut BTreeSet::new())
}

/// Polls `check` until it returns `Ok(Ok(()))`, and returns the time that took.
///
/// An inner error describes the current state, for the message after `timeout`. An outer error ends
/// the wait at once.
pub(super) fn wait_until(
    description: &str,
    timeout: Duration,
    mut check: impl FnMut() -> anyhow::Result<Result<(), String>>,
) -> anyhow::Result<Duration> {
    let start = Instant::now();
    loop {
        match check()? {
            Ok(()) => return Ok(start.elapsed()),
            Err(last_state) => ensure!(
                start.elapsed() < timeout,
                "{description}: not within {} s; last seen: {last_state}",
                timeout.as_secs()
            ),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the largest value, ignoring NaN. Returns NaN if there is no other value.
pub(super) fn largest(values: &[f64]) -> f64 {
    values.iter().copied().fold(f64::NAN, f64::max)
}

/// Returns how much each node's value increased.
pub(super) fn growth(before: &[f64], after: &[f64]) -> Vec<f64> {
    before
        .iter()
        .zip(after)
        .map(|(before, after)| after - before)
        .collect()
}

/// Returns the p99 latency of a whole operation.
pub(super) fn p99_us(result: &RunResult) -> anyhow::Result<f64> {
    let latency = crate::table::main_latency(result).context("nothing was timed")?;
    Ok(latency.p99_us)
}
