//! Starts the servers that a benchmark measures, and stops them again.
//!
//! A [`WorkDir`] contains the data of all servers and provides a [`Launcher`] for each. A
//! constructor of [`Server`] starts the processes and waits until they serve. Dropping the `Server`
//! stops them. If the benchmark is interrupted or killed, the `WorkDir` cleans up instead.

mod beanstalkd;
mod cgroup;
mod elasticmq;
mod etcd;
mod launcher;
mod metrics;
mod nats;
mod nginx;
mod rabbitmq;
mod redis;
mod relay;
mod slow_disk;
mod trellis;
mod work_dir;

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::drive::{self, Protocol};

pub(crate) use cgroup::Cgroup;
pub(crate) use launcher::Launcher;
pub(crate) use metrics::{find_leader, read_metric, wait_for_metric};
pub(crate) use nats::SyncPolicy as NatsSync;
pub(crate) use relay::Relay;
pub(crate) use slow_disk::DiskControl;
pub(crate) use trellis::{
    ADMIN_PORT_OFFSET, api_address, create_certificate, place_in_shard_1, restore_first_node,
    tls_address,
};
pub(crate) use work_dir::WorkDir;

/// The candidates for a server's first port. They are below the range in which tests reserve ports.
const PORTS: std::ops::Range<u16> = 12_300..19_900;
/// How long a server may take to start serving. A new node may have to copy millions of jobs.
const START_TIMEOUT: Duration = Duration::from_secs(900);
/// How long a server may take to exit after `SIGTERM`, before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout within one attempt to check whether a server is serving.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// A running server or cluster. Dropping it stops its processes.
#[derive(Debug)]
pub(crate) struct Server {
    children: Vec<Child>,
    /// The number of leading `children` that only support the others, such as Erlang's `epmd`.
    /// [`Self::pids`] omits them.
    support_processes: usize,
    /// The addresses to which clients connect.
    pub(crate) targets: Vec<String>,
    protocol: Protocol,
    name: String,
    log: PathBuf,
    work_dir: PathBuf,
    /// The directories that contain the nodes' `pid` files. This is used for `trellis local`, whose
    /// nodes are not direct children of the benchmark.
    node_dirs: Vec<PathBuf>,
    /// The relay between the nodes, if they have one.
    relay: Option<Relay>,
}

impl Server {
    /// Creates a server without processes, and truncates its log file.
    fn new(
        name: &str,
        launcher: &Launcher,
        protocol: Protocol,
        ports: &[u16],
    ) -> anyhow::Result<Self> {
        File::create(&launcher.log)
            .with_context(|| format!("can't write {}", launcher.log.display()))?;
        Ok(Self {
            children: Vec::new(),
            support_processes: 0,
            targets: ports
                .iter()
                .map(|port| format!("127.0.0.1:{port}"))
                .collect(),
            protocol,
            name: name.to_owned(),
            log: launcher.log.clone(),
            work_dir: launcher.work_dir.clone(),
            node_dirs: Vec::new(),
            relay: None,
        })
    }

    fn spawn(&mut self, mut command: Command) -> anyhow::Result<()> {
        let log = File::options().append(true).open(&self.log)?;
        command
            .env(work_dir::MARKER_VARIABLE, &self.work_dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let _spawn_guard = work_dir::lock_spawning();
        let child = command
            .spawn()
            .with_context(|| format!("can't start {}", self.name))?;
        self.children.push(child);
        Ok(())
    }

    /// Waits until each of the first `count` targets accepts a put.
    fn wait_until_serving(&mut self, count: usize) -> anyhow::Result<()> {
        let protocol = self.protocol;
        self.wait_until(count, |address| {
            drive::check_serving(address, protocol, CHECK_TIMEOUT)
        })
    }

    /// Waits until `check` succeeds for each of the first `count` targets. Fails if a child process
    /// exits first, or after [`START_TIMEOUT`].
    pub(crate) fn wait_until(
        &mut self,
        count: usize,
        check: impl Fn(SocketAddr) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        for target in self.targets.iter().take(count) {
            let address: SocketAddr = target.parse()?;
            while let Err(last_error) = check(address) {
                for child in &mut self.children {
                    if let Some(status) = child.try_wait()? {
                        bail!(
                            "{} exited during startup ({status}); see {}",
                            self.name,
                            self.log.display()
                        );
                    }
                }
                ensure!(
                    start.elapsed() < START_TIMEOUT,
                    "{target} of {} does not serve: {last_error:#}; see {}",
                    self.name,
                    self.log.display()
                );
                std::thread::sleep(Duration::from_millis(50));
            }
        }
        Ok(())
    }

    /// Waits until every target accepts a put. The caller must have spawned all processes.
    fn wait_until_ready(mut self) -> anyhow::Result<Self> {
        self.wait_until_serving(self.targets.len())?;
        Ok(self)
    }

    /// Sends `SIGKILL` to the processes in [`Self::pids`].
    pub(crate) fn kill_nodes(&self) {
        for pid in self.pids() {
            if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
                let _ = kill_process(pid, Signal::KILL);
            }
        }
    }

    /// Returns the IDs of the processes that serve clients.
    pub(crate) fn pids(&self) -> Vec<u32> {
        if self.node_dirs.is_empty() {
            let serving = self.children.iter().skip(self.support_processes);
            return serving.map(Child::id).collect();
        }
        self.node_dirs
            .iter()
            .filter_map(|dir| read_pid(dir))
            .collect()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let nodes: Vec<u32> = self
            .node_dirs
            .iter()
            .filter_map(|dir| read_pid(dir))
            .collect();
        // Signal the support processes last, because the others contact them while shutting down.
        for child in self.children.iter().rev() {
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
        let start = Instant::now();
        while start.elapsed() < STOP_TIMEOUT {
            let stopped = |child: &mut Child| matches!(child.try_wait(), Ok(Some(_)));
            if self.children.iter_mut().all(stopped) {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        // The server did not stop in time, so kill its nodes and the child processes.
        for pid in nodes {
            if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
                let _ = kill_process(pid, Signal::KILL);
            }
        }
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn read_pid(dir: &Path) -> Option<u32> {
    std::fs::read_to_string(dir.join("pid"))
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Returns the first of `count` consecutive ports that are free now. It does not reserve them.
pub(crate) fn free_ports(count: u16) -> anyhow::Result<u16> {
    PORTS
        .step_by(usize::from(count.max(10)))
        // The offset depends on the process ID, so that concurrent benchmarks are unlikely to
        // choose the same ports.
        .skip(std::process::id() as usize % 97)
        .find(|base| {
            (*base..base + count).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
        })
        .context("no free ports")
}

/// Runs `program` with `flag`, and returns the first line of its standard output.
pub(crate) fn program_version(program: &Path, flag: &str) -> Option<String> {
    let output = Command::new(program)
        .arg(flag)
        .stdin(Stdio::null())
        .output()
        .ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.lines().next().map(|line| line.trim().to_owned())
}
