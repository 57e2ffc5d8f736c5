//! How much memory this process may have: what its control group and all groups above it allow, or
//! what the machine has.

use std::{fs, path::Path};

use trellis_types::limits;

/// What the kernel says for "no limit" in version 1: the largest number of whole pages.
const NO_LIMIT: u64 = 1 << 62;

/// What even the smallest node needs in addition to its jobs and to the buffers that scale with its memory.
const FIXED_BYTES: u64 = 64 * 1024 * 1024;
/// Caches, write buffers and connections take a quarter of the memory under load. Storage stops growing at 2 GiB.
const BUFFER_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// As many jobs as so many bytes of memory hold.
pub(crate) fn jobs_in(bytes: u64) -> u64 {
    let beside = (FIXED_BYTES + BUFFER_BYTES_MAX.min(bytes / 4)).max(bytes / 5);
    (bytes.saturating_sub(beside) / limits::JOB_MEMORY_BYTES).clamp(1_000, limits::JOBS_MAX_DEFAULT)
}

/// The size of a buffer that may use this fraction of the memory, up to `max`.
pub(crate) fn share(bytes: u64, divisor: u64, max: usize) -> usize {
    usize::try_from(bytes / divisor).map_or(max, |share| share.min(max))
}

/// Bytes that this process may use; `None` if the system does not say.
pub(crate) fn available() -> Option<u64> {
    below(Path::new("/"))
}

/// The same of a system whose files are below `root`.
fn below(root: &Path) -> Option<u64> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let machine = read("proc/meminfo")
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|size| size.trim().strip_suffix("kB")?.trim().parse::<u64>().ok())
        .map(|kib| kib.saturating_mul(1024));
    let mounts = read("proc/self/mountinfo");
    let groups = read("proc/self/cgroup");
    let limits = groups
        .lines()
        .filter_map(|line| limit(root, &mounts, Group::parse(line)?));
    limits.chain(machine).min()
}

/// A line of `/proc/self/cgroup`: a hierarchy, and which group of it this process is in.
struct Group<'a> {
    /// Version 2 has one hierarchy for all controllers.
    is_unified: bool,
    path: &'a str,
}

impl<'a> Group<'a> {
    /// `None` if that hierarchy limits no memory.
    fn parse(line: &'a str) -> Option<Self> {
        let mut parts = line.splitn(3, ':');
        let (number, controllers, path) = (parts.next()?, parts.next()?, parts.next()?);
        let is_unified = number == "0" && controllers.is_empty();
        let limits = is_unified || controllers.split(',').any(|name| name == "memory");
        limits.then_some(Self { is_unified, path })
    }
}

/// The least of what the group and those above it allow, as far as they can be seen from here.
fn limit(root: &Path, mounts: &str, group: Group<'_>) -> Option<u64> {
    // … ROOT MOUNT-POINT OPTIONS … - TYPE SOURCE SUPER-OPTIONS
    let (top, mount) = mounts.lines().find_map(|line| {
        let (place, kind) = line.split_once(" - ")?;
        let mut kind = kind.split(' ');
        let is_it = match kind.next()? {
            "cgroup2" => group.is_unified,
            "cgroup" => !group.is_unified && kind.nth(1)?.split(',').any(|name| name == "memory"),
            _ => false,
        };
        let mut place = place.split(' ').skip(3);
        is_it.then_some((place.next()?, place.next()?))
    })?;
    let mount = root.join(mount.trim_start_matches('/'));
    // In a container the mount may begin at the container's own group.
    let inside = match top {
        "/" => group.path,
        top => group.path.strip_prefix(top).unwrap_or_default(),
    };
    let folder = mount.join(inside.trim_start_matches('/'));
    let files: &[&str] = match group.is_unified {
        true => &["memory.max", "memory.high"],
        false => &["memory.limit_in_bytes"],
    };
    let folders = folder
        .ancestors()
        .take_while(|folder| folder.starts_with(&mount));
    folders
        .flat_map(|folder| files.iter().map(|file| folder.join(file)))
        .filter_map(|file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok())
        .filter(|limit| *limit < NO_LIMIT)
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// A machine of 1 GiB with these files.
    fn machine(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().expect("a folder");
        let memory = (
            "proc/meminfo",
            "MemTotal:        1048576 kB\nMemFree: 1 kB\n",
        );
        for (path, text) in files.iter().chain([&memory]) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
            fs::write(path, text).expect("a file");
        }
        below(root.path())
    }

    #[test]
    fn without_a_limit_it_is_the_machine_s() {
        assert_eq!(machine(&[]), Some(1024 * MIB));
        let found = machine(&[
            ("proc/self/cgroup", "0::/user.slice\n"),
            (
                "proc/self/mountinfo",
                "35 24 0:30 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n",
            ),
            ("sys/fs/cgroup/user.slice/memory.max", "max\n"),
        ]);
        assert_eq!(found, Some(1024 * MIB));
    }

    #[test]
    fn the_tightest_group_above_counts() {
        let found = machine(&[
            ("proc/self/cgroup", "0::/a.slice/b.service\n"),
            (
                "proc/self/mountinfo",
                "24 1 0:22 / /proc rw - proc proc rw\n35 24 0:30 / /sys/fs/cgroup rw shared:9 - cgroup2 cgroup2 rw\n",
            ),
            ("sys/fs/cgroup/a.slice/memory.max", "268435456\n"),
            ("sys/fs/cgroup/a.slice/memory.high", "max\n"),
            ("sys/fs/cgroup/a.slice/b.service/memory.max", "536870912\n"),
            ("sys/fs/cgroup/a.slice/b.service/memory.high", "402653184\n"),
        ]);
        assert_eq!(found, Some(256 * MIB));
    }

    #[test]
    fn version_1_and_a_container_that_sees_its_own_group_only() {
        let found = machine(&[
            (
                "proc/self/cgroup",
                "9:name=systemd:/\n4:cpu,memory:/docker/abc/nested\n0::/\n",
            ),
            (
                "proc/self/mountinfo",
                "35 32 0:32 /docker/abc /sys/fs/cgroup/cpuset rw - cgroup cgroup rw,cpuset\n\
                 36 32 0:33 /docker/abc /sys/fs/cgroup/memory rw - cgroup cgroup rw,cpu,memory\n",
            ),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "134217728\n"),
            (
                "sys/fs/cgroup/memory/nested/memory.limit_in_bytes",
                "9223372036854771712\n",
            ),
        ]);
        assert_eq!(found, Some(128 * MIB));
    }

    #[test]
    fn small_nodes_keep_a_larger_part_of_their_memory_for_load() {
        for (mib, for_jobs) in [(128, 32), (256, 128), (1_024, 704), (5_120, 4_096)] {
            let jobs = (for_jobs << 20) / limits::JOB_MEMORY_BYTES;
            assert_eq!(jobs_in(mib << 20), jobs, "{mib} MiB");
        }
    }
}
