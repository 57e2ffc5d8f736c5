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

use super::port::{free_base_port, is_listening};

/// How long a server may take to listen.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// What to run. `-l 127.0.0.1 -p PORT` is added; a flag `-b` gets a folder of the server's own.
#[derive(Clone, Debug)]
pub struct ServerCommand {
    /// The program.
    pub program: PathBuf,
    /// What stands before the flags: `serve`, or nothing.
    pub leading_args: Vec<OsString>,
    /// beanstalkd's flags.
    pub flags: Vec<String>,
    /// Whether the program always keeps its data in a folder.
    pub always_persistent: bool,
    /// What to add for the port base (`--peer-listen` and the like need ports, too).
    pub port_args: fn(port: u16) -> Vec<OsString>,
}

/// One server process on loopback, killed when dropped.
pub struct Server {
    command: ServerCommand,
    port: u16,
    dir: TempDir,
    child: Child,
}

impl Server {
    /// Starts it on a free port and waits until it takes connections.
    ///
    /// # Errors
    ///
    /// It cannot be started, ends early, or does not listen in time; its own words are included.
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
            };
            match server.wait_until_listening() {
                Ok(()) => return Ok(server),
                // Somebody else may have taken the port between our look and the server's bind.
                Err(_) if tries < 3 && matches!(server.child.try_wait(), Ok(Some(_))) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    /// The process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Its data folder, if it keeps one. It goes with the server.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// kill -9. [`Self::restart`] brings it back.
    ///
    /// # Errors
    ///
    /// It can't be waited for.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// SIGUSR1: beanstalkd's drain mode.
    ///
    /// # Errors
    ///
    /// The process is gone.
    pub fn drain(&self) -> io::Result<()> {
        self.signal(Signal::USR1)
    }

    /// SIGSTOP, and SIGCONT after that long.
    ///
    /// # Errors
    ///
    /// The process is gone.
    pub fn stall(&self, time: Duration) -> io::Result<()> {
        self.signal(Signal::STOP)?;
        thread::sleep(time);
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::other("no pid"))?;
        Ok(kill_process(pid, signal)?)
    }

    /// kill -9, then a new process on the same port and data, with other flags if given.
    ///
    /// # Errors
    ///
    /// As [`Self::start`].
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
                    "{program} does not listen on {} (ended: {exit_status:?}); it says:\n{log}",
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
        // Already gone is as good.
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
