//! Measures the memory that the kernel cannot reclaim from this node: its heap and socket buffers.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use trellis_node::{DataPlane, MemoryProbe};
use trellis_types::limits;

use crate::{config::settings::Settings, memory};

/// How long a measurement is reused. At 10 Gbit/s, about 6 MB arrive in this time.
const SAMPLE_AGE_MAX: Duration = Duration::from_millis(5);

struct SystemMemory {
    data_plane: DataPlane,
    bytes_max: u64,
    /// The lowest limit of a cgroup, and that cgroup's directory.
    cgroup: Option<(u64, PathBuf)>,
    /// The time and the result of the latest [`Self::measure`].
    sample: Mutex<Option<(Instant, u64)>>,
}

/// Lets the node's body pool see the real memory, and warns if the largest body can never fit.
pub(super) fn install(data_plane: &DataPlane, settings: &Settings) {
    let bytes_max = settings.memory_bytes_max;
    let fitting_bytes = spare_bytes(bytes_max, 0) / limits::LARGE_BODY_COPIES;
    let fitting_bytes = fitting_bytes.max(limits::FITTING_BODY_BYTES);
    if settings.body_bytes_max as usize > fitting_bytes {
        tracing::warn!(
            "body_bytes_max is too high for this node's memory: jobs above {fitting_bytes} bytes will get OUT_OF_MEMORY"
        );
    }
    data_plane.body_pool().set_probe(Box::new(SystemMemory {
        data_plane: data_plane.clone(),
        bytes_max,
        cgroup: memory::limiting_cgroup(Path::new("/")),
        sample: Mutex::new(None),
    }));
}

impl SystemMemory {
    /// Returns the bytes that remain until the process or its cgroup uses 90% of its limit.
    fn measure(&self) -> u64 {
        let remaining = |limit: u64, used: u64| (limit / 10 * 9).saturating_sub(used);
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let own = remaining(self.bytes_max, 1024 * sum(&status, &["RssAnon:"]));
        match &self.cgroup {
            Some((limit, dir)) => own.min(remaining(*limit, cgroup_usage(dir))),
            None => own,
        }
    }
}

impl MemoryProbe for SystemMemory {
    fn is_short(&self, extra_bytes: usize) -> bool {
        let mut sample = self.sample.lock().unwrap_or_else(PoisonError::into_inner);
        sample.take_if(|(at, _)| at.elapsed() > SAMPLE_AGE_MAX);
        let (_, remaining) = sample.get_or_insert_with(|| {
            let remaining = self.measure();
            (Instant::now(), remaining)
        });
        *remaining <= extra_bytes as u64
    }

    fn spare_bytes(&self) -> usize {
        let state = self
            .data_plane
            .with_machine(|machine| (machine.memory_bytes(), machine.memory_bytes_max()));
        let (used, allowed) = state.unwrap_or((0, u64::MAX));
        // Only the limit for jobs is replicated. Up to 2 GiB, `Sizes::new` makes it three quarters
        // of the smallest member's memory, less the fixed part. Above that, every body fits.
        let smallest = (allowed.saturating_add(memory::FIXED_BYTES as u64) / 3).saturating_mul(4);
        spare_bytes(smallest.min(self.bytes_max), used)
    }
}

fn spare_bytes(memory_bytes: u64, state_bytes: u64) -> usize {
    (memory_bytes.saturating_sub(state_bytes) as usize).saturating_sub(memory::FIXED_BYTES)
}

/// Returns what a cgroup of either version uses.
fn cgroup_usage(dir: &Path) -> u64 {
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
    let stat = read("memory.stat");
    let heap = sum(&stat, &["total_rss", "anon", "slab_unreclaimable"]);
    let v1_sockets = read("memory.kmem.tcp.usage_in_bytes").trim().parse::<u64>();
    let sockets = v1_sockets.unwrap_or_else(|_| sum(&stat, &["sock"]));
    heap + sockets
}

/// Adds up the numbers in the lines that start with one of `names`.
fn sum(text: &str, names: &[&str]) -> u64 {
    let values = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        if !names.contains(&words.next()?) {
            return None;
        }
        words.next()?.parse::<u64>().ok()
    });
    values.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_cgroup_versions_count_heap_and_sockets_but_not_the_page_cache() {
        let dir = tempfile::tempdir().expect("a directory");
        let write =
            |name: &str, text: &str| fs::write(dir.path().join(name), text).expect("a file");
        write("memory.stat", "anon 100\nfile 900\nsock 20\nanon_thp 50\n");
        assert_eq!(cgroup_usage(dir.path()), 120);
        write("memory.stat", "cache 900\nrss 150\ntotal_rss 200\n");
        write("memory.kmem.tcp.usage_in_bytes", "40\n");
        assert_eq!(cgroup_usage(dir.path()), 240);
    }
}
