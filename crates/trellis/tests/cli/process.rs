//! Starts `trellis` processes and exchanges commands with them.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::{Child, Command, ExitStatus, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use trellis_testkit::process::{clean_command, free_base_port};

pub(crate) const TRELLIS: &str = env!("CARGO_BIN_EXE_trellis");

/// The time limit for any wait, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `trellis` to completion, and returns its exit code and standard error.
pub(crate) fn run(arguments: &[&str]) -> (i32, String) {
    let Output { status, stderr, .. } = Command::new(TRELLIS)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("the binary runs");
    (
        status.code().expect("an exit code"),
        String::from_utf8_lossy(&stderr).into_owned(),
    )
}

/// Returns a `trellis serve` command with the data directory `dir`. It uses `port` for clients, and
/// the next two ports for peers and administration.
pub(crate) fn serve_command(dir: &Path, port: u16) -> Command {
    let mut command = clean_command(Path::new(TRELLIS));
    command
        .args(["serve", "-l", "127.0.0.1", "-p", &port.to_string(), "-b"])
        .arg(dir)
        .args(["--peer-listen", &format!("127.0.0.1:{}", port + 1)])
        .args(["--admin-listen", &format!("127.0.0.1:{}", port + 2)])
        .stdin(Stdio::null());
    command
}

/// Runs a node that is expected not to start, and returns its exit code and standard error.
pub(crate) fn serve_until_exit(dir: &Path) -> (i32, String) {
    let port = free_base_port().expect("a port");
    let Output { status, stderr, .. } = serve_command(dir, port).output().expect("the binary runs");
    (
        status.code().expect("an exit code"),
        String::from_utf8_lossy(&stderr).into_owned(),
    )
}

/// A running `trellis serve` or `trellis local` with its base port. Dropping it kills the process.
pub(crate) struct Process {
    pub(crate) child: Child,
    pub(crate) port: u16,
}

impl Process {
    pub(crate) fn serve(dir: &Path) -> Self {
        let port = free_base_port().expect("a port");
        let child = serve_command(dir, port)
            .stderr(Stdio::null())
            .spawn()
            .expect("the binary runs");
        Self { child, port }
    }

    /// Runs `command` against this node's admin port, and returns its exit code and standard
    /// output.
    pub(crate) fn run_admin(&self, command: &[&str]) -> (i32, String) {
        let output = Command::new(TRELLIS)
            .args(command)
            .args(["--addr", &format!("127.0.0.1:{}", self.port + 2)])
            .output()
            .expect("the binary runs");
        (
            output.status.code().expect("an exit code"),
            String::from_utf8_lossy(&output.stdout).into_owned(),
        )
    }

    pub(crate) fn local(dir: &Path, port: u16) -> Self {
        let child = Command::new(TRELLIS)
            .args(["local", "--base-port", &port.to_string(), "--data-dir"])
            .arg(dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the binary runs");
        Self { child, port }
    }

    /// Connects to the base port plus `offset`, retrying until the connection succeeds.
    pub(crate) fn client(&self, offset: u16) -> TcpStream {
        let client = wait_until("the client port is open", || {
            TcpStream::connect(("127.0.0.1", self.port + offset)).ok()
        });
        client.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        client
    }

    pub(crate) fn send_signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).expect("the process is running");
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        wait_until("the process exits", || {
            self.child.try_wait().expect("the child's status")
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Calls `poll` until it returns a value, and panics after [`TIMEOUT`]. `condition` describes the
/// wait in that message.
pub(crate) fn wait_until<T>(condition: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {TIMEOUT:?} waiting until {condition}"
        );
        thread::sleep(Duration::from_millis(20));
    }
}

pub(crate) fn send(client: &mut TcpStream, text: &str) {
    client
        .write_all(text.as_bytes())
        .expect("the write succeeds");
}

pub(crate) fn expect_reply(client: &mut TcpStream, text: &str) {
    let mut received = vec![0; text.len()];
    client.read_exact(&mut received).expect("a reply");
    assert_eq!(String::from_utf8_lossy(&received), text);
}

/// Returns the process ID in the `pid` file of `dir`, if that process is running.
pub(crate) fn running_pid(dir: &Path) -> Option<Pid> {
    let text = fs::read_to_string(dir.join("pid")).ok()?;
    let pid = Pid::from_raw(text.trim().parse().ok()?)?;
    test_kill_process(pid).is_ok().then_some(pid)
}
