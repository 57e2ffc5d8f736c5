use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};

use super::Launcher;

/// The variable by which a server's processes are known for those of a site. `TRELLIS_*` would be a node's setting.
pub(super) const MARKER_VARIABLE: &str = "BENCH_SITE";

/// Waits for the end of its input, which comes when the benchmark ends in whatever way; then ends all that bear the mark
/// and removes the folder. Both until nothing is left: a server may be about to start another, or to write.
const CLEANUP_SCRIPT: &str = r#"
trap '' HUP INT TERM
cat >/dev/null
for _ in $(seq 200); do
    pids=$(grep -lzxF "$1=$2" /proc/[0-9]*/environ 2>/dev/null | tr -dc '0-9\n')
    [ -z "$pids" ] || kill -9 $pids 2>/dev/null
    rm -rf -- "$2" 2>/dev/null
    [ -n "$pids" ] || [ -e "$2" ] || exit 0
    sleep 0.05
done
echo "trellis-bench: can't clear $2" >&2
exit 1
"#;

/// Held while a process is started, and for good by an interruption: it must not overtake the sweeping.
static SPAWN_LOCK: Mutex<()> = Mutex::new(());

pub(super) fn lock_spawning() -> MutexGuard<'static, ()> {
    SPAWN_LOCK
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// A folder in which servers run. When the run ends, in good order, by Ctrl-C or because this process was killed, then
/// the folder is gone and so is every process that was started for it.
#[derive(Debug)]
pub(crate) struct WorkDir {
    path: PathBuf,
    logs_dir: PathBuf,
    cleaner: Arc<Mutex<Child>>,
}

impl WorkDir {
    /// Makes one in `data_dir`, which is made too and stays. What servers say stays there as well, for whoever looks why
    /// one did not start.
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
            // A terminal's Ctrl-C is not for it.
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

    /// An empty folder for a server, named `name`: what an earlier one of this name left is removed.
    pub(crate) fn launcher(&self, name: &str) -> anyhow::Result<Launcher> {
        let dir = self.path.join(name);
        remove(&dir)?;
        std::fs::create_dir(&dir).with_context(|| format!("can't create {}", dir.display()))?;
        Ok(Launcher {
            dir,
            log: self.logs_dir.join(format!("{name}.out")),
            trace: None,
            work_dir: self.path.clone(),
        })
    }

    /// Removes what servers that are stopped have left.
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

/// Has everything swept away, and waits until it is.
fn clean_up(cleaner: &Mutex<Child>) {
    let mut cleaner = cleaner
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    // This closes its input first.
    let _ = cleaner.wait();
}

/// From now on an interruption sweeps and ends this process.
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
