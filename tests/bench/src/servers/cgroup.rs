//! Limits the memory of a node as a container does, with either version of cgroups.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::Launcher;

const V1_MOUNT: &str = "/sys/fs/cgroup/memory";
const V2_MOUNT: &str = "/sys/fs/cgroup";

/// A memory cgroup. Drop it after its processes have exited.
#[derive(Debug)]
pub(crate) struct Cgroup {
    pub(super) dir: PathBuf,
    is_v1: bool,
}

impl Cgroup {
    /// Creates the cgroup of node number `node`. `bytes` includes the page cache and swap.
    pub(crate) fn create(launcher: &Launcher, node: u16, bytes: u64) -> anyhow::Result<Self> {
        let is_v1 = Path::new(V1_MOUNT).join("memory.limit_in_bytes").exists();
        let dir = find_parent(is_v1)?.join(format!("trellis-bench-{}-{node}", std::process::id()));
        fs::create_dir(&dir).with_context(|| format!("can't create {}", dir.display()))?;
        let cgroup = Self { dir, is_v1 };
        // If a signal kills the benchmark, the cleanup script finds the cgroup through this link.
        std::os::unix::fs::symlink(&cgroup.dir, launcher.dir.join(format!("cgroup-{node}")))?;
        let (memory, swap, swap_bytes) = if is_v1 {
            (
                "memory.limit_in_bytes",
                "memory.memsw.limit_in_bytes",
                bytes,
            )
        } else {
            ("memory.max", "memory.swap.max", 0)
        };
        fs::write(cgroup.dir.join(memory), bytes.to_string())?;
        if cgroup.dir.join(swap).exists() {
            fs::write(cgroup.dir.join(swap), swap_bytes.to_string())?;
        } else {
            let has_swap =
                fs::read_to_string("/proc/swaps").is_ok_and(|table| table.lines().count() > 1);
            ensure!(!has_swap, "this kernel can't limit swap; turn swap off");
        }
        Ok(cgroup)
    }

    pub(crate) fn is_empty(&self) -> anyhow::Result<bool> {
        Ok(fs::read(self.dir.join("cgroup.procs"))?.is_empty())
    }

    /// Returns how many processes the kernel has killed for exceeding the limit.
    pub(crate) fn oom_kills(&self) -> anyhow::Result<u64> {
        let file = if self.is_v1 {
            "memory.oom_control"
        } else {
            "memory.events"
        };
        let text = fs::read_to_string(self.dir.join(file))?;
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        Ok(count
            .context("the kernel does not count OOM kills")?
            .parse()?)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.dir);
    }
}

/// Returns the cgroup under which to create the nodes' cgroups, so that its limits apply to them
/// too. This is the innermost cgroup that contains this process and lets its children have memory
/// limits. In cgroup v2, that is usually an ancestor of the process's own cgroup.
fn find_parent(is_v1: bool) -> anyhow::Result<PathBuf> {
    let (mount, controller) = if is_v1 {
        (V1_MOUNT, ":memory:/")
    } else {
        (V2_MOUNT, "::/")
    };
    let memberships = fs::read_to_string("/proc/self/cgroup")?;
    let own = memberships
        .lines()
        .find_map(|line| line.split_once(controller));
    let (_, own) = own.context("this process has no memory cgroup")?;
    let can_limit_children = |dir: &PathBuf| {
        if is_v1 {
            return dir.is_dir();
        }
        fs::read_to_string(dir.join("cgroup.subtree_control"))
            .is_ok_and(|controllers| controllers.contains("memory"))
    };
    Path::new(own)
        .ancestors()
        .map(|path| Path::new(mount).join(path))
        .find(can_limit_children)
        .context("no cgroup.subtree_control enables the memory controller")
}
