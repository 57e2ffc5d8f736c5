use std::{
    io::{self, BufRead, BufReader, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

/// How long a layer may take to mount, or to end.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A layer as a process of its own, mounted as long as this lives.
pub struct Mount {
    child: Child,
    /// The layer ends when this is closed, however its owner died.
    stdin: Option<ChildStdin>,
    mount_point: PathBuf,
    socket: PathBuf,
}

impl Mount {
    /// Starts `program` (`trellis-chaos-disk`) with an empty disk at the folder `mount`, its objects and its socket
    /// in the folder `objects`. With `syncs_beneath` its syncs wait for the disk beneath.
    ///
    /// # Errors
    ///
    /// It cannot be started, or does not mount in time; its own words are included.
    pub fn spawn(
        program: &Path,
        mount_point: &Path,
        work_dir: &Path,
        sync_backing_files: bool,
    ) -> io::Result<Self> {
        std::fs::create_dir_all(mount_point)?;
        std::fs::create_dir_all(work_dir)?;
        let socket = work_dir.join("orders");
        let mut command = Command::new(program);
        command.arg("mount").arg(mount_point);
        command.arg("--objects").arg(work_dir.join("objects"));
        command.arg("--socket").arg(&socket);
        if sync_backing_files {
            command.arg("--sync-beneath");
        }
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()?;
        let stdin = child.stdin.take();
        let mut first_line = String::new();
        if let Some(stdout) = child.stdout.take() {
            // It says one line, or ends.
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
                "{} does not mount: {other:?}",
                program.display()
            ))),
        }
    }

    /// Where the disk is to be found.
    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    /// The process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Gives an order and waits for the answer.
    ///
    /// # Errors
    ///
    /// It refuses, in its words; or it is gone.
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

    /// How often all rules in force struck so far.
    ///
    /// # Errors
    ///
    /// As [`Self::tell`].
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
