//! A temporary directory for servers, which is cleaned up together with their processes however the
//! benchmark ends.
//!
//! `Drop` does not run after a signal, so the cleanup is done by a separate shell process, the
//! *cleaner*. It blocks on a pipe from the benchmark. The pipe closes when the [`WorkDir`] is
//! dropped, when the benchmark handles a signal, or when the benchmark is killed. The cleaner then
//! kills every process whose environment contains [`MARKER_VARIABLE`] with this directory's path,
//! and deletes the directory.
//!
//! The benchmark waits for the cleaner, unless it is killed. Lock order: [`SPAWN_LOCK`], then the
//! cleaner's mutex.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};

use super::Launcher;

/// The environment variable that marks a process as belonging to a [`WorkDir`], whose path is its
/// value. It avoids the prefix `TRELLIS_`, which a node would read as a setting.
pub(super) const MARKER_VARIABLE: &str = "BENCH_SITE";

/// A shell script that cleans up after the benchmark when its stdin closes. `$1` is the name of an
/// environment variable, and `$2` is the work directory.
///
/// It kills the processes that have `$1=$2` in their environment and deletes the directory. It
/// repeats both up to 200 times, until nothing is left, because a server may have been about to
/// start a process or create a file. It also removes the servers' cgroups.
const CLEANUP_SCRIPT: &str = r#"
trap '' HUP INT TERM
cat >/dev/null
cgroups=$(readlink "$2"/*/cgroup-*)
for _ in $(seq 200); do
    pids=$(grep -lzxF "$1=$2" /proc/[0-9]*/environ 2>/dev/null | tr -dc '0-9\n')
    [ -z "$pids" ] || kill -9 $pids 2>/dev/null
    rm -rf -- "$2" 2>/dev/null
    for cgroup in $cgroups; do
        [ ! -d "$cgroup" ] || rmdir "$cgroup" 2>/dev/null || { sleep 0.05; continue 2; }
    done
    [ -n "$pids" ] || [ -e "$2" ] || exit 0
    sleep 0.05
done
echo "trellis-bench: can't clear $2" >&2
exit 1
"#;

/// Held while a server process is spawned. The signal handler takes it and never releases it, so
/// that no process starts after the cleanup.
static SPAWN_LOCK: Mutex<()> = Mutex::new(());

pub(super) fn lock_spawning() -> MutexGuard<'static, ()> {
    SPAWN_LOCK
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// A temporary directory in which servers run. When the benchmark ends, even by a signal, the
/// directory is deleted and its servers are killed.
#[derive(Debug)]
pub(crate) struct WorkDir {
    path: PathBuf,
    /// The parent directory, where the servers' output is kept after the cleanup.
    logs_dir: PathBuf,
    cleaner: Arc<Mutex<Child>>,
}

impl WorkDir {
    /// Creates a working directory in `data_dir`, and starts its cleaner.
    ///
    /// `data_dir` is created if necessary and is not deleted. The servers' output stays there, to
    /// help diagnose a failed start.
    pub(crate) fn new(data_dir: &Path) -> anyhow::Result<Self> {
        use std::os::unix::process::CommandExt;

        std::fs::create_dir_all(data_dir)
            .with_context(|| format!("can't create {}", data_dir.display()))?;
        let logs_dir = data_dir.canonicalize()?;
        let path = tempfile::TempDir::with_prefix_in("run-", &logs_dir)?.keep();
        let cleaner = Command::new("sh")
            .args(["-c", CLEANUP_SCRIPT, "sweep", MARKER_VARIABLE])
            .arg(&path)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // Use a separate process group, so that Ctrl-C in the terminal does not reach the
            // cleaner.
            .process_group(0)
            .spawn()
            .context("can't start sh")?;
        let cleaner = Arc::new(Mutex::new(cleaner));
        clean_up_on_signal(Arc::clone(&cleaner))?;
        Ok(Self {
            path,
            logs_dir,
            cleaner,
        })
    }

    /// Returns a launcher with an empty directory called `name`. It deletes the data of any earlier
    /// server of that name.
    pub(crate) fn launcher(&self, name: &str) -> anyhow::Result<Launcher> {
        let dir = self.path.join(name);
        remove(&dir)?;
        std::fs::create_dir(&dir).with_context(|| format!("can't create {}", dir.display()))?;
        Ok(Launcher {
            dir,
            log: self.logs_dir.join(format!("{name}.out")),
            trace: None,
            run_timeout: Duration::from_hours(1),
            environment: Vec::new(),
            work_dir: self.path.clone(),
        })
    }

    /// Deletes the data of all servers. The caller must have stopped them.
    pub(crate) fn clear(&self) -> anyhow::Result<()> {
        for entry in std::fs::read_dir(&self.path)? {
            remove(&entry?.path())?;
        }
        Ok(())
    }
}

fn remove(dir: &Path) -> anyhow::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("can't clear {}", dir.display()))
        }
        _ => Ok(()),
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        clean_up(&self.cleaner);
    }
}

/// Triggers the cleanup and waits until it has finished.
fn clean_up(cleaner: &Mutex<Child>) {
    let mut cleaner = cleaner
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    // `wait` first closes the child's standard input, which triggers the cleanup.
    let _ = cleaner.wait();
}

/// Starts a thread that waits for `SIGINT`, `SIGTERM` or `SIGHUP`, then cleans up and exits the
/// process with code 130.
fn clean_up_on_signal(cleaner: Arc<Mutex<Child>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    std::thread::spawn(move || {
        let received: std::io::Result<()> = runtime.block_on(async {
            let mut terminate = signal(SignalKind::terminate())?;
            let mut hang_up = signal(SignalKind::hangup())?;
            tokio::select! {
                result = tokio::signal::ctrl_c() => result,
                _ = terminate.recv() => Ok(()),
                _ = hang_up.recv() => Ok(()),
            }
        });
        if received.is_err() {
            return;
        }
        let _spawn_guard = lock_spawning();
        eprintln!("trellis-bench: interrupted");
        clean_up(&cleaner);
        std::process::exit(130);
    });
    Ok(())
}
