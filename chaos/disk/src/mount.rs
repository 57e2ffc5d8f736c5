//! Runs the faulty file system as a child process and sends it commands.

use std::{
    io::{self, BufRead, BufReader, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

/// How long the file system's process may take to respond to a command, or to exit.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A faulty file system served by a child process. Dropping this unmounts it.
pub struct Mount {
    child: Child,
    /// The child exits when this pipe is closed, so it also exits if its parent is killed.
    stdin: Option<ChildStdin>,
    mount_point: PathBuf,
    socket: PathBuf,
}

impl Mount {
    /// Runs `program mount` and waits until it has mounted an empty file system at `mount_point`.
    ///
    /// The backing files and the control socket are created in `work_dir`. If `sync_backing_files`
    /// is set, syncs also wait for the real disk.
    pub fn spawn(
        program: &Path,
        mount_point: &Path,
        work_dir: &Path,
        sync_backing_files: bool,
    ) -> io::Result<Self> {
        std::fs::create_dir_all(mount_point)?;
        std::fs::create_dir_all(work_dir)?;
        let socket = work_dir.join("control");
        let mut command = Command::new(program);
        command.arg("mount").arg(mount_point);
        command.arg("--backing-dir").arg(work_dir.join("objects"));
        command.arg("--socket").arg(&socket);
        if sync_backing_files {
            command.arg("--sync-backing-files");
        }
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()?;
        let stdin = child.stdin.take();
        let mut first_line = String::new();
        if let Some(stdout) = child.stdout.take() {
            // The child prints one line once it has mounted the file system, or exits on failure.
            BufReader::new(stdout).read_line(&mut first_line)?;
        }
        let mount = Self {
            child,
            stdin,
            mount_point: mount_point.to_owned(),
            socket,
        };
        match first_line.trim() {
            "mounted" => Ok(mount),
            other => Err(io::Error::other(format!(
                "{} failed to mount: {other:?}",
                program.display()
            ))),
        }
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    /// Returns the ID of the process that serves the mount.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a control command and returns the response. A rejected command becomes an error with
    /// the file system's message.
    pub fn send(&self, command: &str) -> io::Result<Value> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        writeln!(stream, "{command}")?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        let response: Value = serde_json::from_str(&line)?;
        match response["error"].as_str() {
            Some(error) => Err(io::Error::other(error.to_owned())),
            None => Ok(response),
        }
    }

    /// Returns the total number of times that the active rules have triggered.
    pub fn rule_hits(&self) -> io::Result<u64> {
        let counters = self.send("counters")?;
        let rules = counters["rules"].as_array().into_iter().flatten();
        Ok(rules.filter_map(|rule| rule["hits"].as_u64()).sum())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        drop(self.stdin.take());
        let deadline = Instant::now() + TIMEOUT;
        while matches!(self.child.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                let _ = self.child.kill();
                let _ = self.child.wait();
                let _ =
                    rustix::mount::unmount(&self.mount_point, rustix::mount::UnmountFlags::DETACH);
                return;
            }
            thread::sleep(Duration::from_millis(5));
        }
    }
}
