//! Reads the CPU time and the sleeps of every thread of some processes from `/proc`.
//!
//! `/proc/PID/stat` counts CPU time in ticks of 10 ms, which is too coarse for an idle node, and
//! `/proc/PID/status` counts only the main thread's context switches. The files of each thread have
//! neither limit.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The resources that threads have used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) cpu_nanos: u64,
    /// The number of voluntary context switches.
    pub(crate) sleeps: u64,
}

/// The usage of each thread at one moment, by the thread's directory in `/proc`.
#[derive(Debug)]
pub(crate) struct ThreadUsage(BTreeMap<PathBuf, Usage>);

impl ThreadUsage {
    /// Returns `None` if `pids` is empty, a process no longer exists, or the kernel has no
    /// scheduler statistics.
    pub(crate) fn read(pids: &[u32]) -> Option<Self> {
        let mut threads = BTreeMap::new();
        for pid in pids {
            for entry in std::fs::read_dir(format!("/proc/{pid}/task"))
                .ok()?
                .flatten()
            {
                // The thread may have exited since the directory was listed.
                if let Some(usage) = read_thread(&entry.path()) {
                    threads.insert(entry.path(), usage);
                }
            }
        }
        (!threads.is_empty()).then_some(Self(threads))
    }

    pub(crate) fn thread_count(&self) -> usize {
        self.0.len()
    }

    /// Returns the total usage since `earlier`. It omits threads that have exited, because their
    /// files are gone.
    pub(crate) fn since(&self, earlier: &Self) -> Usage {
        let mut total = Usage::default();
        for (thread, after) in &self.0 {
            let before = earlier.0.get(thread).copied().unwrap_or_default();
            total.cpu_nanos += after.cpu_nanos.saturating_sub(before.cpu_nanos);
            total.sleeps += after.sleeps.saturating_sub(before.sleeps);
        }
        total
    }
}

fn read_thread(dir: &Path) -> Option<Usage> {
    let schedstat = std::fs::read_to_string(dir.join("schedstat")).ok()?;
    let status = std::fs::read_to_string(dir.join("status")).ok()?;
    let sleeps = status
        .lines()
        .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
    Some(Usage {
        cpu_nanos: schedstat.split(' ').next()?.parse().ok()?,
        sleeps: sleeps.trim().parse().ok()?,
    })
}
