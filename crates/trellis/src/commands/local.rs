//! `trellis local`: runs a cluster on this machine, for a quick start and for tests.
//!
//! Each node is a child process that runs `trellis serve`. One event loop supervises them. When all
//! nodes are ready for the first time, it connects the Raft groups, applies the project file and
//! prints the addresses. It restarts a node that exits, unless `--no-restart` is given or the node
//! fails permanently during the first startup. The kernel sends SIGTERM to the nodes when this
//! process exits, so none is left behind.

mod ephemeral;
mod events;
mod groups;
mod ports;
mod project;
mod stop;
mod topology;

use std::{
    fs, io,
    net::SocketAddr,
    path::PathBuf,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use anyhow::Context as _;
use rustix::process::Signal;
use tokio::{
    process::{Child, Command},
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::{Instant, sleep},
};
use trellis_cli::interrupt::{listen_for_hang_up, receive};
use trellis_cli::output::{check_printed, notice, print};

use crate::{
    args::LocalArgs,
    config::settings::MEMORY_BYTES_MIN,
    exit::{Exit, Failure},
    memory,
};
use events::{ClusterEvent, poll_readiness};
use ports::Ports;
use stop::{signal_all, stop_all};

/// The time between a node's exit and its restart.
const RESTART_DELAY: Duration = Duration::from_secs(3);

/// Runs the cluster until SIGINT, SIGTERM or SIGHUP.
///
/// # Errors
///
/// Among others: [`Exit::Usage`] if a port would exceed 65535, [`Exit::DataDir`] if the data
/// directory cannot be created or the cluster is already running, and [`Exit::System`] if a node's
/// process cannot be spawned.
pub(crate) fn run(args: &LocalArgs) -> Result<(), Failure> {
    // The runtime is single-threaded, because the kernel sends a child its parent-death signal when
    // the thread that spawned it exits.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;
    if let Some(file) = &args.apply {
        trellis_cli::project::check(file)?;
    }
    let mut args = args.clone();
    let _ephemeral = args
        .ephemeral
        .then(|| ephemeral::EphemeralResources::prepare(&mut args))
        .transpose()?;
    let cluster = LocalCluster::new(&args)?;
    let _lock = topology::lock(&args)?;
    let result = runtime.block_on(cluster.run());
    // A readiness probe that is still running must not delay the exit.
    runtime.shutdown_background();
    result
}

struct LocalCluster {
    nodes: Vec<LocalNode>,
    restart: bool,
    /// The number of nodes in each Raft group.
    group_size: usize,
    /// The JSON that an ephemeral cluster prints when it is ready.
    addresses: Option<String>,
    /// The file to pass to `trellis apply` once the nodes are ready.
    project_file: Option<PathBuf>,
    /// Whether nothing overrides the default of `api_auth`.
    accepts_any_keys: bool,
}

/// The parameters with which a node's process is started.
struct LocalNode {
    index: u16,
    ports: Ports,
    dir: PathBuf,
    arguments: Vec<String>,
}

impl LocalCluster {
    fn new(args: &LocalArgs) -> Result<Self, Failure> {
        let node_count = args.nodes * args.groups;
        let ports: Vec<Ports> = (0..node_count)
            .map(|index| Ports::for_node(args.base_port, index))
            .collect::<Option<_>>()
            .ok_or_else(|| {
                Failure::new(
                    Exit::Usage,
                    format!("invalid --base-port {}; expected a port low enough that the ports of {node_count} nodes stay \
                         below 65536", args.base_port),
                )
            })?;
        let members: Vec<String> = ports
            .iter()
            .enumerate()
            .map(|(index, ports)| format!("trellis-{index}=127.0.0.1:{}", ports.peers))
            .collect();
        // Each Raft group bootstraps separately, with its own `initial_members`.
        let members = members.chunks(args.nodes.into());
        let members: Vec<String> = members.map(|members| members.join(",")).collect();
        let mut nodes = Vec::new();
        for (index, ports) in (0..).zip(ports) {
            let dir = args.data_dir.join(format!("node-{index}"));
            let mut arguments = Vec::new();
            let mut add_flag =
                |flag: &str, value: String| arguments.extend([flag.to_owned(), value]);
            if let Some(config) = &args.config {
                add_flag("--config", config.display().to_string());
            }
            add_flag("--name", format!("trellis-{index}"));
            add_flag("--data-dir", dir.display().to_string());
            add_flag("--listen", format!("127.0.0.1:{}", ports.clients));
            add_flag("--peer-listen", format!("127.0.0.1:{}", ports.peers));
            add_flag("--peer-address", format!("127.0.0.1:{}", ports.peers));
            add_flag("--admin-listen", format!("127.0.0.1:{}", ports.admin));
            let group = usize::from(index / args.nodes);
            add_flag("--initial-members", members[group].clone());
            if std::env::var_os("TRELLIS_LOG").is_none() && args.config.is_none() {
                add_flag("--set", "log=warn,audit=info".to_owned());
            }
            if std::env::var_os("TRELLIS_MEMORY_BYTES_MAX").is_none()
                && args.config.is_none()
                && let Some(memory) = memory::available()
            {
                // The nodes share this machine's memory.
                let share = (memory / u64::from(node_count)).max(MEMORY_BYTES_MIN);
                add_flag("--set", format!("memory_bytes_max={share}"));
            }
            for pair in &args.set {
                add_flag("--set", setting_for_node(pair, index));
            }
            nodes.push(LocalNode {
                index,
                ports,
                dir,
                arguments,
            });
        }
        let ports = nodes.iter().map(|node| node.ports);
        Ok(Self {
            addresses: args
                .ephemeral
                .then(|| ephemeral::addresses(ports, &args.data_dir).to_string()),
            nodes,
            project_file: args.apply.clone(),
            accepts_any_keys: args.config.is_none()
                && std::env::var_os("TRELLIS_API_AUTH").is_none()
                && !args.set.iter().any(|pair| pair.starts_with("api_auth")),
            restart: !args.no_restart,
            group_size: args.nodes.into(),
        })
    }

    /// Prints a line of progress. An ephemeral cluster reserves standard output for its JSON.
    fn print_progress(&self, line: &str) {
        match self.addresses {
            Some(_) => notice(line),
            None => print(&format!("{line}\n")),
        }
    }

    async fn run(self) -> Result<(), Failure> {
        let to_failure = |error: io::Error| Failure::new(Exit::System, error.to_string());
        let listen_for = |kind| signal(kind).map_err(to_failure);
        let mut interrupt = listen_for(SignalKind::interrupt())?;
        let mut terminate = listen_for(SignalKind::terminate())?;
        let mut hang_up = listen_for_hang_up().map_err(to_failure)?;
        let mut refuse_puts = listen_for(SignalKind::user_defined1())?;

        let (sender, mut events) = mpsc::channel(64);
        let mut pids: Vec<Option<u32>> = vec![None; self.nodes.len()];
        let started_at = Instant::now();
        for position in 0..self.nodes.len() {
            match self.start_node(position, &sender) {
                Ok(pid) => pids[position] = pid,
                Err(failure) => {
                    stop_all(&mut pids, &mut events).await;
                    return Err(failure);
                }
            }
        }

        let mut ready = vec![false; self.nodes.len()];
        let mut setup_started = false;
        loop {
            let event = tokio::select! {
                event = events.recv() => event,
                _ = interrupt.recv() => None,
                _ = terminate.recv() => None,
                () = receive(hang_up.as_mut()) => None,
                _ = refuse_puts.recv() => {
                    self.print_progress("SIGUSR1: all nodes refuse puts until they are restarted");
                    signal_all(&pids, Signal::USR1);
                    continue;
                }
            };
            let Some(event) = event else { break };
            match event {
                ClusterEvent::Ready(position) => {
                    let LocalNode { index, ports, .. } = &self.nodes[position];
                    self.print_progress(&format!(
                        "node {index} ready: clients 127.0.0.1:{}, admin http://127.0.0.1:{}, API http://127.0.0.1:{}/v1",
                        ports.clients,
                        ports.admin,
                        ports.api
                    ));
                    ready[position] = true;
                    if !setup_started && ready.iter().all(|ready| *ready) {
                        setup_started = true;
                        self.spawn_setup(&sender);
                    }
                }
                ClusterEvent::SetupFinished(result) => {
                    if let Err(error) = result {
                        self.print_progress(&format!("{error:#}"));
                        // Exit if a test is waiting for the addresses, or the requested project
                        // file was not applied.
                        if self.addresses.is_some() || self.project_file.is_some() {
                            stop_all(&mut pids, &mut events).await;
                            return Err(Failure::new(Exit::Failed, "the cluster is incomplete"));
                        }
                    } else if let Some(addresses) = &self.addresses {
                        print(&format!("{addresses}\n"));
                        // Nobody can use a cluster whose addresses are lost.
                        if check_printed().is_err() {
                            break;
                        }
                    } else {
                        self.print_progress(&format!(
                            "dashboard: http://127.0.0.1:{}/",
                            self.nodes[0].ports.api
                        ));
                        self.print_progress(&format!(
                            "SQS endpoint: http://127.0.0.1:{}{}",
                            self.nodes[0].ports.api,
                            if self.accepts_any_keys {
                                " (any keys)"
                            } else {
                                ""
                            }
                        ));
                        let clients: Vec<String> = self
                            .nodes
                            .iter()
                            .map(|node| format!("127.0.0.1:{}", node.ports.clients))
                            .collect();
                        self.print_progress(&format!(
                            "cluster ready after {:.1} s: connect any beanstalkd client to {}; press Ctrl-C to stop",
                            started_at.elapsed().as_secs_f32(),
                            clients.join(" or ")
                        ));
                    }
                }
                ClusterEvent::Exited(position, status) => {
                    pids[position] = None;
                    ready[position] = false;
                    let index = self.nodes[position].index;
                    let outcome = match &status {
                        Ok(status) => status.to_string(),
                        Err(error) => error.to_string(),
                    };
                    // If a node rejects its configuration or directory during startup, a restart
                    // would fail in the same way.
                    let permanent_exit = status
                        .ok()
                        .and_then(|status| status.code())
                        .and_then(Exit::permanent);
                    if let Some(exit) = permanent_exit.filter(|_| !setup_started) {
                        stop_all(&mut pids, &mut events).await;
                        return Err(Failure::new(
                            exit,
                            format!("node {index} failed to start ({outcome})"),
                        ));
                    }
                    if self.restart {
                        self.print_progress(&format!(
                            "node {index} exited ({outcome}); restarting it in {} s",
                            RESTART_DELAY.as_secs()
                        ));
                        let sender = sender.clone();
                        tokio::spawn(async move {
                            sleep(RESTART_DELAY).await;
                            // The send fails only if the cluster is stopping.
                            let _ = sender.send(ClusterEvent::Restart(position)).await;
                        });
                    } else {
                        self.print_progress(&format!("node {index} exited ({outcome})"));
                        if pids.iter().all(Option::is_none) {
                            return Err(Failure::new(Exit::Temporary, "all nodes have exited"));
                        }
                    }
                }
                ClusterEvent::Restart(position) => match self.start_node(position, &sender) {
                    Ok(pid) => pids[position] = pid,
                    Err(Failure { message, .. }) => {
                        self.print_progress(&format!(
                            "node {}: {message}",
                            self.nodes[position].index
                        ));
                        let sender = sender.clone();
                        tokio::spawn(async move {
                            sleep(RESTART_DELAY).await;
                            let _ = sender.send(ClusterEvent::Restart(position)).await;
                        });
                    }
                },
            }
        }
        self.print_progress("stopping");
        stop_all(&mut pids, &mut events).await;
        Ok(())
    }

    /// Spawns a task that connects the Raft groups, if there are several, and applies the project
    /// file. It then sends [`ClusterEvent::SetupFinished`].
    fn spawn_setup(&self, sender: &mpsc::Sender<ClusterEvent>) {
        let sender = sender.clone();
        let first_nodes = self.nodes.iter().step_by(self.group_size);
        let first_nodes: Vec<Ports> = first_nodes.map(|node| node.ports).collect();
        let file = self.project_file.clone();
        tokio::spawn(async move {
            let setup = tokio::task::spawn_blocking(move || {
                groups::connect(&first_nodes).context("cannot connect the shards")?;
                file.map_or(Ok(()), |file| project::apply(&file, first_nodes[0].api))
            });
            let result = setup.await.unwrap_or_else(|error| Err(error.into()));
            // The send fails only if the cluster is stopping.
            let _ = sender.send(ClusterEvent::SetupFinished(result)).await;
        });
    }

    /// Spawns a node's process and returns its process ID. Two tasks report when the node is ready
    /// and when it exits.
    fn start_node(
        &self,
        position: usize,
        sender: &mpsc::Sender<ClusterEvent>,
    ) -> Result<Option<u32>, Failure> {
        let node = &self.nodes[position];
        fs::create_dir_all(&node.dir).map_err(|error| {
            Failure::new(
                Exit::DataDir,
                format!(
                    "cannot create the data directory {}: {error}",
                    node.dir.display()
                ),
            )
        })?;
        let start_failure = |error: io::Error| {
            Failure::new(
                Exit::System,
                format!("cannot start node {}: {error}", node.index),
            )
        };
        let api_setting = format!("api_listen=127.0.0.1:{}", node.ports.api);
        let mut child = Command::new(std::env::current_exe().map_err(start_failure)?)
            .args(["serve", "--set", &api_setting])
            .args(&node.arguments)
            .args(["--die-with-parent", &std::process::id().to_string()])
            .stdin(Stdio::null())
            // A separate process group keeps Ctrl-C from reaching the node. This process stops it
            // instead.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(start_failure)?;
        let pid = child.id();
        let (exited_sender, exited) = tokio::sync::watch::channel(false);
        let event_sender = sender.clone();
        tokio::spawn(async move {
            let status = wait(&mut child).await;
            exited_sender.send_replace(true);
            let _ = event_sender
                .send(ClusterEvent::Exited(position, status))
                .await;
        });
        tokio::spawn(poll_readiness(
            position,
            node.ports.admin,
            exited,
            sender.clone(),
        ));
        Ok(pid)
    }
}

/// Adapts a `--set` argument to node `index`. The Adf port increases by ten per node, like the
/// other ports, and all other settings are unchanged.
fn setting_for_node(pair: &str, index: u16) -> String {
    let address = pair.strip_prefix("adf_listen=");
    let address = address.and_then(|address| address.trim().parse::<SocketAddr>().ok());
    match address.and_then(|parsed| Some((parsed, parsed.port().checked_add(10 * index)?))) {
        Some((mut address, port)) => {
            address.set_port(port);
            format!("adf_listen={address}")
        }
        None => pair.to_owned(),
    }
}

async fn wait(child: &mut Child) -> io::Result<ExitStatus> {
    child.wait().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_adf_port_is_offset_per_node() {
        assert_eq!(
            setting_for_node("adf_listen=[::1]:11305", 2),
            "adf_listen=[::1]:11325"
        );
        for unchanged in [
            "adf_listen=off",
            "api_auth=all",
            "adf_listen=127.0.0.1:65530",
        ] {
            assert_eq!(setting_for_node(unchanged, 1), unchanged);
        }
    }
}
