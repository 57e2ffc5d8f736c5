//! One `trellis serve` process, which a test can start, signal and restart.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use super::{Timers, clean_command};
use crate::poll_until;

/// How long a process may take to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// The command line and environment of a node.
#[derive(Clone, Debug)]
pub struct LaunchConfig {
    /// The path of the `trellis` binary.
    pub binary: PathBuf,
    /// A command that is put before the binary, such as `ip netns exec NAME`. If it is empty, the
    /// binary runs directly.
    pub wrapper: Vec<String>,
    /// The node's name.
    pub name: String,
    /// The beanstalkd listen address.
    pub clients: SocketAddr,
    /// The listen address for other nodes.
    pub peers: SocketAddr,
    /// The listen address of the admin port.
    pub admin: SocketAddr,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The file to which standard error is appended.
    pub log: PathBuf,
    /// `NAME=HOST:PORT` of each node, for `--initial-members`. The flag is omitted if this is
    /// empty.
    pub initial_members: Vec<String>,
    /// The node's failure detection timeouts. Settings in `flags` or `variables` override them.
    pub timers: Timers,
    /// Additional arguments for `trellis serve`.
    pub flags: Vec<String>,
    /// Additional environment variables.
    pub variables: Vec<(String, String)>,
}

impl LaunchConfig {
    /// Returns a command that runs the binary through the wrapper, with the node's variables and no
    /// arguments.
    pub fn command(&self) -> Command {
        let wrapper = self.wrapper.iter().map(Path::new);
        let mut argv = wrapper.chain([&*self.binary]);
        let mut command = clean_command(argv.next().unwrap_or(&self.binary));
        command.envs(self.timers.variables(&self.binary));
        command.args(argv).envs(self.variables.iter().cloned());
        command
    }

    /// Configures a node with clients on `port`, peers on `port + 1` and the admin port on
    /// `port + 2`. The node has the production timers, and logs to a file next to its data
    /// directory.
    pub fn at(ip: Ipv4Addr, port: u16, binary: &Path, name: String, data_dir: PathBuf) -> Self {
        let at = |port| SocketAddr::from((ip, port));
        Self {
            binary: binary.to_owned(),
            wrapper: Vec::new(),
            name,
            clients: at(port),
            peers: at(port + 1),
            admin: at(port + 2),
            log: data_dir.with_extension("log"),
            data_dir,
            initial_members: Vec::new(),
            timers: Timers::Production,
            flags: Vec::new(),
            variables: Vec::new(),
        }
    }
}

/// A `trellis serve` process. Dropping this value kills it.
#[derive(Debug)]
pub struct NodeProcess {
    /// The configuration. A change takes effect at the next start.
    pub launch: LaunchConfig,
    child: Option<Child>,
    /// The exit status of the latest process, once its exit has been observed.
    exit_status: Option<ExitStatus>,
    /// The length of the log file, in bytes, at the latest start.
    log_offset: usize,
}

impl NodeProcess {
    /// Creates a node without starting its process.
    pub fn new(launch: LaunchConfig) -> Self {
        Self {
            launch,
            child: None,
            exit_status: None,
            log_offset: 0,
        }
    }

    /// Starts the process, and fails if it is already running. The process gets SIGTERM when the
    /// calling thread exits (`--die-with-parent`).
    pub fn start(&mut self) -> io::Result<()> {
        let is_running = self.is_alive();
        let launch = &self.launch;
        if is_running {
            return Err(io::Error::other(format!(
                "{} is already running",
                launch.name
            )));
        }
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(&launch.log)?;
        self.log_offset = log.metadata()?.len() as usize;
        let mut command = launch.command();
        command
            .args(["serve", "--name", &launch.name])
            .args(["--listen", &launch.clients.to_string()])
            .args(["--peer-listen", &launch.peers.to_string()])
            .args(["--admin-listen", &launch.admin.to_string()])
            .args(["--die-with-parent", &std::process::id().to_string()]);
        if !launch.initial_members.is_empty() {
            command.args(["--initial-members", &launch.initial_members.join(",")]);
        }
        command
            .args(&launch.flags)
            .arg("--data-dir")
            .arg(&launch.data_dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        self.child = Some(command.spawn()?);
        self.exit_status = None;
        Ok(())
    }

    /// Whether the process is running or frozen. If it has exited, this reaps it and stores its
    /// exit status.
    pub fn is_alive(&mut self) -> bool {
        let Some(child) = &mut self.child else {
            return false;
        };
        match child.try_wait() {
            Ok(Some(status)) => {
                self.exit_status = Some(status);
                self.child = None;
                false
            }
            _ => true,
        }
    }

    /// Returns the exit code of the latest process, or `None` if it is still running, was ended by
    /// a signal, or never started.
    pub fn exit_code(&mut self) -> Option<i32> {
        if self.is_alive() {
            return None;
        }
        self.exit_status?.code()
    }

    /// Returns the PID, or `None` if the process was never started or its exit has been observed.
    pub fn pid(&self) -> Option<Pid> {
        Some(Pid::from_child(self.child.as_ref()?))
    }

    /// Sends a signal to the process. For SIGSTOP, it also waits until the process has stopped.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let no_process = || io::Error::other(format!("{} has no process", self.launch.name));
        let pid = self.pid().ok_or_else(no_process)?;
        if signal == Signal::STOP {
            return super::freeze(pid);
        }
        Ok(kill_process(pid, signal)?)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        self.signal(Signal::KILL)?;
        self.wait_for_exit(KILL_TIMEOUT)
    }

    /// Waits for the process to exit and returns its status. Fails after `timeout`, or if it was
    /// never started.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        let name = self.launch.name.clone();
        poll_until(timeout, Duration::from_millis(5), || {
            if self.is_alive() {
                Err(io::Error::other(format!(
                    "{name} did not exit within {timeout:?}"
                )))
            } else {
                Ok(())
            }
        })?;
        self.exit_status
            .ok_or_else(|| io::Error::other(format!("{name} was never started")))
    }

    /// Waits until the client port accepts connections. Fails with the end of the log if the
    /// process exits or `timeout` passes.
    pub fn wait_until_serving(&mut self, timeout: Duration) -> io::Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            let connected =
                TcpStream::connect_timeout(&self.launch.clients, Duration::from_secs(1));
            let Err(error) = connected else {
                return Ok(());
            };
            let alive = self.is_alive();
            if !alive || Instant::now() > deadline {
                let code = self.exit_code();
                let (name, log_tail) = (&self.launch.name, self.log_tail(40));
                return Err(io::Error::other(format!(
                    "{name} is not serving ({error}; exit code: {code:?}); log:\n{log_tail}"
                )));
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Returns what the node has logged since its latest start.
    pub fn log(&self) -> String {
        let text = fs::read(&self.launch.log).unwrap_or_default();
        String::from_utf8_lossy(text.get(self.log_offset..).unwrap_or_default()).into_owned()
    }

    /// Returns up to `lines` lines from the end of [`Self::log`].
    pub fn log_tail(&self, lines: usize) -> String {
        let log = self.log();
        let all_lines: Vec<_> = log.lines().collect();
        all_lines[all_lines.len().saturating_sub(lines)..].join("\n")
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
