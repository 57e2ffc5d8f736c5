//! A single server that is configured with beanstalkd's flags: either beanstalkd itself or one
//! Trellis node.

use std::{
    ffi::OsString,
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{Child, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{
    ProxyProcess, Timers,
    port::{free_base_port, is_listening},
};

/// How long a server may take to start listening.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The command line of a [`Server`]. `-l 127.0.0.1 -p PORT` is added to it.
#[derive(Clone, Debug)]
pub struct ServerCommand {
    /// The executable.
    pub program: PathBuf,
    /// The arguments before the flags: `serve` for Trellis, none for beanstalkd.
    pub leading_args: Vec<OsString>,
    /// beanstalkd flags. Give `-b` without a value; the server's temporary data directory is
    /// supplied for it.
    pub flags: Vec<String>,
    /// Whether to pass `-b` with the data directory even if `flags` lacks it.
    pub always_persistent: bool,
    /// Returns additional arguments that depend on the client port, such as `--peer-listen`.
    pub port_args: fn(port: u16) -> Vec<OsString>,
}

/// A server process on loopback. Dropping this value kills it.
pub struct Server {
    command: ServerCommand,
    port: u16,
    dir: TempDir,
    child: Child,
    proxy: Option<ProxyProcess>,
}

impl Server {
    /// Starts the server on a free port and waits until it listens. If it does not, the error
    /// includes its log.
    pub fn start(command: ServerCommand) -> io::Result<Self> {
        let mut tries = 0;
        loop {
            tries += 1;
            let port = free_base_port()?;
            let dir = TempDir::with_prefix("trellis-server-")?;
            fs::create_dir(dir.path().join("data"))?;
            let child = spawn(&command, port, &dir)?;
            let mut server = Self {
                command: command.clone(),
                port,
                dir,
                child,
                proxy: None,
            };
            match server.wait_until_listening() {
                Ok(()) => return Ok(server),
                // The server exited, perhaps because another process took the port before it could
                // bind. Retry on a new port.
                Err(_) if tries < 3 && matches!(server.child.try_wait(), Ok(Some(_))) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Puts `trellis proxy` in front of a Trellis server, so that [`Self::address`] is that of the
    /// proxy.
    pub fn behind_proxy(mut self) -> io::Result<Self> {
        self.proxy = Some(ProxyProcess::start(
            &self.command.program,
            [self.address()],
            &[],
        )?);
        Ok(self)
    }

    /// Returns the beanstalkd address.
    pub fn address(&self) -> SocketAddr {
        let direct = (Ipv4Addr::LOCALHOST, self.port).into();
        self.proxy.as_ref().map_or(direct, |proxy| proxy.address)
    }

    /// Returns the PID of the latest process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the data directory, which is removed when this value is dropped. A server that runs
    /// without `-b` does not use it.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Sends SIGKILL and waits for the process to exit. [`Self::restart`] starts it again.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends SIGUSR1, which puts the server into beanstalkd's drain mode.
    pub fn drain(&self) -> io::Result<()> {
        self.signal(Signal::USR1)
    }

    /// Sends SIGSTOP, waits until the process has been stopped for `time`, and sends SIGCONT.
    pub fn stall(&self, time: Duration) -> io::Result<()> {
        super::freeze(Pid::from_child(&self.child))?;
        thread::sleep(time);
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Kills the server and starts it again with the same port and data directory. `flags`, if
    /// given, replace its flags.
    pub fn restart(&mut self, flags: Option<&[String]>) -> io::Result<()> {
        self.kill()?;
        if let Some(flags) = flags {
            self.command.flags = flags.to_vec();
        }
        self.child = spawn(&self.command, self.port, &self.dir)?;
        self.wait_until_listening()
    }

    fn wait_until_listening(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        while !is_listening(self.child.id(), self.port) {
            let exit_status = self.child.try_wait()?;
            if exit_status.is_some() || Instant::now() > deadline {
                let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
                let program = self.command.program.display();
                return Err(io::Error::other(format!(
                    "{program} is not listening on {} (exit status: {exit_status:?}); log:\n{log}",
                    self.address()
                )));
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn spawn(command: &ServerCommand, port: u16, dir: &TempDir) -> io::Result<Child> {
    let log = fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(dir.path().join("log"))?;
    let data = dir.path().join("data");
    let mut process = super::clean_command(&command.program);
    // Use long timeouts that tolerate a busy machine. A single server does not need short ones,
    // because it has no peer whose failure it must detect.
    process.envs(Timers::Tolerant.variables(&command.program));
    process.args(&command.leading_args);
    process.args(["-l", "127.0.0.1", "-p", &port.to_string()]);
    let is_persistent = command.always_persistent || command.flags.iter().any(|flag| flag == "-b");
    if is_persistent {
        process.arg("-b").arg(data);
    }
    process.args(command.flags.iter().filter(|flag| *flag != "-b"));
    process.args((command.port_args)(port));
    process
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    process.spawn()
}
