//! `trellis local`: a whole cluster on this machine, the quick start.

mod ephemeral;
mod groups;
mod project;
mod shape;

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::PathBuf,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::Signal;
use tokio::{
    process::{Child, Command},
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use trellis_cli::{
    client::Client,
    output::{notice, print},
};

use crate::{
    args::LocalArgs,
    exit::{Exit, Failure},
    memory,
    ports::Ports,
    settings::MEMORY_BYTES_MIN,
};

/// A node that died is started again after this long.
const RESTART_AFTER: Duration = Duration::from_secs(3);

/// How often a node that starts is asked whether it is ready.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// A node that is told to stop and does not is killed after this long.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// Between telling the nodes to stop in good order and telling them to stop at once: when all of
/// them stop there is nobody to hand anything over to.
const STOP_POLITELY: Duration = Duration::from_millis(150);

/// Runs the cluster until Ctrl-C or SIGTERM.
///
/// # Errors
///
/// [`Exit::Usage`] for ports beyond 65535, [`Exit::DataDir`] if the data folder cannot be made or the
/// cluster runs already, [`Exit::System`] if a node cannot be started at all.
pub(crate) fn run(args: &LocalArgs) -> Result<(), Failure> {
    // One thread: the children are to die with this process, and the kernel counts the thread
    // that started them as their parent.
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
        .then(|| ephemeral::Ephemeral::prepare(&mut args))
        .transpose()?;
    let local = Local::new(&args)?;
    let _running = shape::take(&args)?;
    let result = runtime.block_on(local.run());
    // A question that is still on its way must not hold up the end.
    runtime.shutdown_background();
    result
}

struct Local {
    nodes: Vec<Node>,
    restart: bool,
    /// Nodes in each group.
    group_size: usize,
    /// The JSON that an ephemeral cluster prints when it is ready.
    addresses: Option<String>,
    project: Option<PathBuf>,
}

/// One of the nodes, whether it runs or not.
struct Node {
    index: u16,
    ports: Ports,
    folder: PathBuf,
    arguments: Vec<String>,
}

/// What happens while the cluster runs.
enum Happening {
    /// A node said that it is ready.
    Ready(usize),
    /// A node ended.
    Died(usize, io::Result<ExitStatus>),
    /// A node is to be started again.
    StartAgain(usize),
    /// All groups share their tubes and the project file is applied, or why not.
    Joined(Result<(), String>),
}

impl Local {
    fn new(args: &LocalArgs) -> Result<Self, Failure> {
        let all = args.nodes * args.groups;
        let ports: Vec<Ports> = (0..all)
            .map(|index| Ports::of(args.base_port, index))
            .collect::<Option<_>>()
            .ok_or_else(|| {
                Failure::new(
                    Exit::Usage,
                    format!("invalid --base-port {}; expected a port low enough that the ports of {all} nodes stay \
                         below 65536", args.base_port),
                )
            })?;
        let members: Vec<String> = ports
            .iter()
            .enumerate()
            .map(|(index, ports)| format!("trellis-{index}=127.0.0.1:{}", ports.peers))
            .collect();
        // Each group is a cluster of its own.
        let members = members.chunks(args.nodes.into());
        let members: Vec<String> = members.map(|members| members.join(",")).collect();
        let mut nodes = Vec::new();
        for (index, ports) in (0..).zip(ports) {
            let folder = args.data_dir.join(format!("node-{index}"));
            let mut arguments = Vec::new();
            let mut say = |flag: &str, value: String| arguments.extend([flag.to_owned(), value]);
            if let Some(config) = &args.config {
                say("--config", config.display().to_string());
            }
            say("--name", format!("trellis-{index}"));
            say("--data-dir", folder.display().to_string());
            say("--listen", format!("127.0.0.1:{}", ports.clients));
            say("--peer-listen", format!("127.0.0.1:{}", ports.peers));
            say("--peer-address", format!("127.0.0.1:{}", ports.peers));
            say("--admin-listen", format!("127.0.0.1:{}", ports.admin));
            let group = usize::from(index / args.nodes);
            say("--initial-members", members[group].clone());
            if std::env::var_os("TRELLIS_LOG").is_none() && args.config.is_none() {
                say("--set", "log=warn,audit=info".to_owned());
            }
            if std::env::var_os("TRELLIS_MEMORY_BYTES_MAX").is_none()
                && args.config.is_none()
                && let Some(memory) = memory::available()
            {
                // They share the machine.
                let share = (memory / u64::from(all)).max(MEMORY_BYTES_MIN);
                say("--set", format!("memory_bytes_max={share}"));
            }
            for pair in &args.set {
                say("--set", of_node(pair, index));
            }
            nodes.push(Node {
                index,
                ports,
                folder,
                arguments,
            });
        }
        let ports = nodes.iter().map(|node| node.ports);
        Ok(Self {
            addresses: args
                .ephemeral
                .then(|| ephemeral::addresses(ports, &args.data_dir).to_string()),
            nodes,
            project: args.apply.clone(),
            restart: !args.no_restart,
            group_size: args.nodes.into(),
        })
    }

    /// Prints a line of progress. An ephemeral cluster reserves standard output for its JSON.
    fn say(&self, line: &str) {
        match self.addresses {
            Some(_) => notice(line),
            None => print(&format!("{line}\n")),
        }
    }

    async fn run(self) -> Result<(), Failure> {
        let listen_for =
            |kind| signal(kind).map_err(|error| Failure::new(Exit::System, error.to_string()));
        let mut interrupt = listen_for(SignalKind::interrupt())?;
        let mut terminate = listen_for(SignalKind::terminate())?;
        let mut hang_up = listen_for(SignalKind::hangup())?;
        let mut refuse_puts = listen_for(SignalKind::user_defined1())?;

        let (tell, mut happenings) = mpsc::channel(64);
        let mut pids: Vec<Option<u32>> = vec![None; self.nodes.len()];
        let begin = Instant::now();
        for at in 0..self.nodes.len() {
            match self.start(at, &tell) {
                Ok(pid) => pids[at] = pid,
                Err(ended) => {
                    stop(&mut pids, &mut happenings).await;
                    return Err(ended);
                }
            }
        }

        let mut ready = vec![false; self.nodes.len()];
        let mut announced = false;
        loop {
            let happening = tokio::select! {
                happening = happenings.recv() => happening,
                _ = interrupt.recv() => None,
                _ = terminate.recv() => None,
                _ = hang_up.recv() => None,
                _ = refuse_puts.recv() => {
                    self.say("SIGUSR1: all nodes refuse puts until they are restarted");
                    tell_all(&pids, Signal::USR1);
                    continue;
                }
            };
            let Some(happening) = happening else { break };
            match happening {
                Happening::Ready(at) => {
                    let Node { index, ports, .. } = &self.nodes[at];
                    self.say(&format!(
                        "node {index} ready: clients 127.0.0.1:{}, admin http://127.0.0.1:{}, API http://127.0.0.1:{}/v1",
                        ports.clients,
                        ports.admin,
                        ports.api
                    ));
                    ready[at] = true;
                    if !announced && ready.iter().all(|ready| *ready) {
                        announced = true;
                        self.join(&tell);
                    }
                }
                Happening::Joined(joined) => {
                    if let Err(why) = joined {
                        self.say(&why);
                        // A test that waits for the addresses must not wait forever.
                        if self.addresses.is_some() || self.project.is_some() {
                            stop(&mut pids, &mut happenings).await;
                            return Err(Failure::new(Exit::Failed, "the cluster is incomplete"));
                        }
                    } else if let Some(addresses) = &self.addresses {
                        print(&format!("{addresses}\n"));
                    } else {
                        self.say(&format!(
                            "dashboard: http://127.0.0.1:{}/",
                            self.nodes[0].ports.api
                        ));
                        self.say(&format!(
                            "SQS endpoint: http://127.0.0.1:{} (any keys)",
                            self.nodes[0].ports.api
                        ));
                        let clients: Vec<String> = self
                            .nodes
                            .iter()
                            .map(|node| format!("127.0.0.1:{}", node.ports.clients))
                            .collect();
                        self.say(&format!(
                            "cluster ready after {:.1} s: connect any beanstalkd client to {}; press Ctrl-C to stop",
                            begin.elapsed().as_secs_f32(),
                            clients.join(" or ")
                        ));
                    }
                }
                Happening::Died(at, status) => {
                    pids[at] = None;
                    ready[at] = false;
                    let index = self.nodes[at].index;
                    let how = match &status {
                        Ok(status) => status.to_string(),
                        Err(error) => error.to_string(),
                    };
                    // What a first start refuses, the next one will refuse as well.
                    let hopeless = status
                        .ok()
                        .and_then(|status| status.code())
                        .and_then(Exit::permanent);
                    if let Some(exit) = hopeless.filter(|_| !announced) {
                        stop(&mut pids, &mut happenings).await;
                        return Err(Failure::new(
                            exit,
                            format!("node {index} failed to start ({how})"),
                        ));
                    }
                    if self.restart {
                        self.say(&format!(
                            "node {index} exited ({how}); restarting it in {} s",
                            RESTART_AFTER.as_secs()
                        ));
                        let tell = tell.clone();
                        tokio::spawn(async move {
                            sleep(RESTART_AFTER).await;
                            // Nobody listens any more when the cluster stops.
                            let _ = tell.send(Happening::StartAgain(at)).await;
                        });
                    } else {
                        self.say(&format!("node {index} exited ({how})"));
                        if pids.iter().all(Option::is_none) {
                            return Err(Failure::new(Exit::Temporary, "all nodes have exited"));
                        }
                    }
                }
                Happening::StartAgain(at) => match self.start(at, &tell) {
                    Ok(pid) => pids[at] = pid,
                    Err(Failure { message, .. }) => {
                        self.say(&format!("node {}: {message}", self.nodes[at].index));
                        let tell = tell.clone();
                        tokio::spawn(async move {
                            sleep(RESTART_AFTER).await;
                            let _ = tell.send(Happening::StartAgain(at)).await;
                        });
                    }
                },
            }
        }
        self.say("stopping");
        stop(&mut pids, &mut happenings).await;
        Ok(())
    }

    /// Makes the groups one, if there are several, and applies the project file; tells when that is done.
    fn join(&self, tell: &mpsc::Sender<Happening>) {
        let tell = tell.clone();
        let first = self.nodes.iter().step_by(self.group_size);
        let first: Vec<Ports> = first.map(|node| node.ports).collect();
        let file = self.project.clone();
        tokio::spawn(async move {
            let joining = tokio::task::spawn_blocking(move || {
                groups::join(&first).map_err(|why| format!("cannot connect the groups: {why}"))?;
                file.map_or(Ok(()), |file| project::apply(&file, first[0].api))
            });
            let joined = joining.await.unwrap_or_else(|error| Err(error.to_string()));
            // Nobody listens any more when the cluster stops.
            let _ = tell.send(Happening::Joined(joined)).await;
        });
    }

    /// Starts node `at`; two tasks tell when it is ready and when it has ended.
    fn start(&self, at: usize, tell: &mpsc::Sender<Happening>) -> Result<Option<u32>, Failure> {
        let node = &self.nodes[at];
        fs::create_dir_all(&node.folder).map_err(|error| {
            Failure::new(
                Exit::DataDir,
                format!(
                    "cannot create the data directory {}: {error}",
                    node.folder.display()
                ),
            )
        })?;
        let system = |error: io::Error| {
            Failure::new(
                Exit::System,
                format!("cannot start node {}: {error}", node.index),
            )
        };
        // A cluster of an earlier version had no such port, and something else may be there.
        let api = match TcpListener::bind((Ipv4Addr::LOCALHOST, node.ports.api)) {
            Ok(_) => format!("api_listen=127.0.0.1:{}", node.ports.api),
            Err(error) => {
                self.say(&format!(
                    "node {} has no HTTP API: port {}: {error}",
                    node.index, node.ports.api
                ));
                "api_listen=off".to_owned()
            }
        };
        let mut child = Command::new(std::env::current_exe().map_err(system)?)
            .args(["serve", "--set", &api])
            .args(&node.arguments)
            .args(["--die-with-parent", &std::process::id().to_string()])
            .stdin(Stdio::null())
            // Ctrl-C in a terminal goes to this process, which stops the nodes in its own way.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(system)?;
        let pid = child.id();
        let (ended, is_over) = tokio::sync::watch::channel(false);
        let died = tell.clone();
        tokio::spawn(async move {
            let status = wait(&mut child).await;
            ended.send_replace(true);
            let _ = died.send(Happening::Died(at, status)).await;
        });
        tokio::spawn(ask_until_ready(at, node.ports.admin, is_over, tell.clone()));
        Ok(pid)
    }
}

/// A setting as node `index` gets it: the port for Adf clients is ten further with each, as all others are.
fn of_node(pair: &str, index: u16) -> String {
    let address = pair.strip_prefix("adf_listen=");
    let address = address.and_then(|address| address.trim().parse::<SocketAddr>().ok());
    match address.and_then(|it| Some((it, it.port().checked_add(10 * index)?))) {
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

/// Tells when the node at `port` is ready; gives up when it has ended.
async fn ask_until_ready(
    at: usize,
    port: u16,
    mut is_over: tokio::sync::watch::Receiver<bool>,
    tell: mpsc::Sender<Happening>,
) {
    loop {
        let asked = tokio::task::spawn_blocking(move || {
            Client::anonymous(&format!("127.0.0.1:{port}"), Duration::from_secs(2))
                .get("/readyz")
                .is_ok_and(|said| said.status == 200)
        });
        tokio::select! {
            ready = asked => if ready.unwrap_or(false) {
                let _ = tell.send(Happening::Ready(at)).await;
                return;
            },
            () = over(&mut is_over) => return,
        }
        tokio::select! {
            () = sleep(ASK_EVERY) => {}
            () = over(&mut is_over) => return,
        }
    }
}

/// Resolves when the node has ended.
async fn over(is_over: &mut tokio::sync::watch::Receiver<bool>) {
    // An error means that nobody can say it any more: over as well.
    let _ = is_over.wait_for(|over| *over).await;
}

/// Sends a signal to every node that runs.
fn tell_all(pids: &[Option<u32>], what: Signal) {
    for pid in pids.iter().flatten() {
        let pid = i32::try_from(*pid)
            .ok()
            .and_then(rustix::process::Pid::from_raw);
        if let Some(pid) = pid {
            // It may have ended this moment.
            let _ = rustix::process::kill_process(pid, what);
        }
    }
}

/// Stops all nodes: in good order, then at once, then by force.
async fn stop(pids: &mut [Option<u32>], happenings: &mut mpsc::Receiver<Happening>) {
    let steps = [
        (Signal::TERM, STOP_POLITELY),
        (Signal::TERM, STOP_WITHIN),
        (Signal::KILL, STOP_WITHIN),
    ];
    for (what, within) in steps {
        tell_all(pids, what);
        let all_over = async {
            while pids.iter().any(Option::is_some) {
                match happenings.recv().await {
                    Some(Happening::Died(at, _)) => pids[at] = None,
                    Some(_) => {}
                    None => return,
                }
            }
        };
        if timeout(within, all_over).await.is_ok() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_port_for_adf_clients_is_another_one_on_each_node() {
        assert_eq!(
            of_node("adf_listen=[::1]:11305", 2),
            "adf_listen=[::1]:11325"
        );
        for same in [
            "adf_listen=off",
            "api_auth=all",
            "adf_listen=127.0.0.1:65530",
        ] {
            assert_eq!(of_node(same, 1), same);
        }
    }
}
