use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use super::clean_command;

/// How long a process may take to be gone after kill -9.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// What a node is started with.
#[derive(Clone, Debug)]
pub struct LaunchConfig {
    /// The program.
    pub binary: PathBuf,
    /// What starts the program: `ip netns exec …` for one that runs elsewhere; nothing at all for others.
    pub wrapper: Vec<String>,
    /// The node's name.
    pub name: String,
    /// Where clients connect.
    pub clients: SocketAddr,
    /// Where the other nodes connect.
    pub peers: SocketAddr,
    /// Where the admin port is.
    pub admin: SocketAddr,
    /// Its data folder.
    pub data_dir: PathBuf,
    /// Where its standard error goes; it is added to what is there.
    pub log: PathBuf,
    /// NAME=HOST:PORT of all nodes of the first boot.
    pub initial_members: Vec<String>,
    /// More flags of `serve`.
    pub flags: Vec<String>,
    /// Variables of its environment.
    pub variables: Vec<(String, String)>,
}

impl LaunchConfig {
    /// The binary without arguments, where the node runs and with its variables.
    pub fn command(&self) -> Command {
        let wrapper = self.wrapper.iter().map(Path::new);
        let mut argv = wrapper.chain([&*self.binary]);
        let mut command = clean_command(argv.next().unwrap_or(&self.binary));
        command.args(argv).envs(self.variables.iter().cloned());
        command
    }

    /// A node at `port` and the two above it, with its log beside its data.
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
            flags: Vec::new(),
            variables: Vec::new(),
        }
    }
}

/// A `trellis serve`; killed when dropped.
#[derive(Debug)]
pub struct NodeProcess {
    /// What it is started with; a change counts from the next start.
    pub launch: LaunchConfig,
    child: Option<Child>,
    /// How the last process ended.
    exit_status: Option<ExitStatus>,
    /// How long its log was when it was started last.
    log_offset: usize,
}

impl NodeProcess {
    /// A node that is not started yet.
    pub fn new(launch: LaunchConfig) -> Self {
        Self {
            launch,
            child: None,
            exit_status: None,
            log_offset: 0,
        }
    }

    /// Starts its process. It goes when the thread that called this ends.
    ///
    /// # Errors
    ///
    /// It runs already, or it can't be started.
    pub fn start(&mut self) -> io::Result<()> {
        let is_running = self.is_alive();
        let launch = &self.launch;
        if is_running {
            return Err(io::Error::other(format!("{} runs already", launch.name)));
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

    /// Whether its process is there, frozen or not.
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

    /// The exit code of the last process, if it ended by itself.
    pub fn exit_code(&mut self) -> Option<i32> {
        if self.is_alive() {
            return None;
        }
        self.exit_status?.code()
    }

    /// The process, unless it was seen to have ended.
    pub fn pid(&self) -> Option<Pid> {
        Some(Pid::from_child(self.child.as_ref()?))
    }

    /// Sends a signal.
    ///
    /// # Errors
    ///
    /// There is no process.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let no_process = || io::Error::other(format!("{} has no process", self.launch.name));
        let pid = self.pid().ok_or_else(no_process)?;
        if signal == Signal::STOP {
            return super::freeze(pid);
        }
        Ok(kill_process(pid, signal)?)
    }

    /// kill -9; returns when the process is gone.
    ///
    /// # Errors
    ///
    /// There is no process, or it does not go.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        self.signal(Signal::KILL)?;
        self.wait_for_exit(KILL_TIMEOUT)
    }

    /// Waits until its process is gone; how the last one ended.
    ///
    /// # Errors
    ///
    /// It is still there after `bound`, or there was none.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        let deadline = Instant::now() + timeout;
        while self.is_alive() {
            if Instant::now() > deadline {
                let message = format!("{} does not end within {timeout:?}", self.launch.name);
                return Err(io::Error::other(message));
            }
            thread::sleep(Duration::from_millis(5));
        }
        self.exit_status
            .ok_or_else(|| io::Error::other(format!("{} never ran", self.launch.name)))
    }

    /// Waits until clients can connect.
    ///
    /// # Errors
    ///
    /// They can't within `bound`, or the process ends; its own words are included.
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
                    "{name} does not serve ({error}; exit code: {code:?}); it says:\n{log_tail}"
                )));
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// What it has said since it was started last.
    pub fn log(&self) -> String {
        let text = fs::read(&self.launch.log).unwrap_or_default();
        String::from_utf8_lossy(text.get(self.log_offset..).unwrap_or_default()).into_owned()
    }

    /// The end of that, at most so many lines.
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
