//! The paths and commands with which one server is started.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

/// The paths for one server, and the builder of its commands.
#[derive(Clone, Debug)]
pub(crate) struct Launcher {
    /// The directory for the server's data and configuration files. It is empty when the launcher
    /// is created.
    pub(crate) dir: PathBuf,
    /// The file for the server's standard output and error. It is truncated whenever the server
    /// starts.
    pub(crate) log: PathBuf,
    /// If set, the server runs under `strace`, which writes its sync calls with timestamps to this
    /// file. This slows the server down.
    pub(crate) trace: Option<PathBuf>,
    /// Additional environment variables. The server's child processes inherit them.
    pub(crate) environment: Vec<(&'static str, String)>,
    /// The time after which [`Self::run`] stops its command.
    pub(crate) run_timeout: Duration,
    /// The path of the [`WorkDir`](super::WorkDir) that contains `dir`.
    pub(super) work_dir: PathBuf,
}

impl Launcher {
    /// Enables tracing of the server's sync calls.
    pub(crate) fn traced(mut self) -> Self {
        self.trace = Some(self.dir.join("trace"));
        self
    }

    /// Returns a command that runs `program`, under `strace` if tracing is enabled. The process
    /// receives `SIGTERM` when the benchmark exits, even if the benchmark is killed.
    pub(super) fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "TERM"]);
        for (variable, _) in std::env::vars_os() {
            // A node would read the user's `TRELLIS_*` variables as settings, and the CLI as the
            // address of another cluster.
            if variable.to_string_lossy().starts_with("TRELLIS_") {
                command.env_remove(variable);
            }
        }
        command.envs(self.environment.iter().cloned());
        if let Some(trace) = &self.trace {
            // With `-D`, the server remains the benchmark's direct child. With `--seccomp-bpf`,
            // strace stops it only at the traced calls.
            command.args(["strace", "-D", "-f", "--seccomp-bpf", "-qq", "-ttt"]);
            command.args(["-e", "trace=fsync,fdatasync,sync_file_range,msync"]);
            command.args(["-e", "signal=none", "-o"]).arg(trace);
        }
        command.arg(program);
        command
    }

    /// Runs `program` to its end in the server's directory. An error contains its last message.
    pub(crate) fn run<'a>(
        &self,
        program: &Path,
        args: impl IntoIterator<Item = &'a str>,
        variables: &[(&str, String)],
    ) -> anyhow::Result<()> {
        let mut command = self.command("timeout");
        // A relative path must survive the change of directory. A bare name is left to `PATH`.
        let program = program.canonicalize().unwrap_or_else(|_| program.into());
        command.arg(self.run_timeout.as_secs().to_string());
        command.arg(program).args(args);
        command.envs(variables.iter().cloned());
        let output = command.current_dir(&self.dir).output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let message = stderr.lines().last().unwrap_or_default();
        ensure!(output.status.success(), "{message} ({})", output.status);
        Ok(())
    }

    /// Creates a subdirectory of the server's directory, and returns its path.
    pub(super) fn create_subdir(&self, name: &str) -> anyhow::Result<PathBuf> {
        let path = self.dir.join(name);
        std::fs::create_dir_all(&path)
            .with_context(|| format!("can't create {}", path.display()))?;
        Ok(path)
    }
}
