//! Determines how much memory this process may use, and derives limits from it.
//!
//! The available memory is the minimum of the system's total and the limits of the process's cgroup
//! and its ancestors. Both versions of cgroups are supported.

mod sizes;

use std::{
    fs,
    path::{Path, PathBuf},
};

pub(crate) use sizes::{FIXED_BYTES, Sizes};

/// A limit of at least this many bytes means "unlimited". cgroup v1 reports that as the largest
/// whole number of pages.
const NO_LIMIT: u64 = 1 << 62;

/// Returns the bytes of memory that this process may use, or `None` if the system does not report
/// them.
pub(crate) fn available() -> Option<u64> {
    available_under(Path::new("/"))
}

/// Like [`available`], but reads `proc` and `sys` under `root`, which tests replace.
fn available_under(root: &Path) -> Option<u64> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let system_total = read("proc/meminfo")
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|size| size.trim().strip_suffix("kB")?.trim().parse::<u64>().ok())
        .map(|kib| kib.saturating_mul(1024));
    let limit = limiting_cgroup(root).map(|(bytes, _)| bytes);
    limit.into_iter().chain(system_total).min()
}

/// Returns the lowest memory limit among this process's cgroups, and the directory of that cgroup.
pub(crate) fn limiting_cgroup(root: &Path) -> Option<(u64, PathBuf)> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let mounts = read("proc/self/mountinfo");
    let cgroups = read("proc/self/cgroup");
    let limits = cgroups
        .lines()
        .filter_map(|line| cgroup_limit(root, &mounts, Cgroup::parse(line)?));
    limits.min()
}

/// A line of `/proc/self/cgroup`, which names this process's cgroup in one hierarchy.
struct Cgroup<'a> {
    /// Whether this is the cgroup v2 hierarchy, which all controllers share.
    is_unified: bool,
    path: &'a str,
}

impl<'a> Cgroup<'a> {
    /// Returns `None` if the line is malformed, or describes a v1 hierarchy without the memory
    /// controller.
    fn parse(line: &'a str) -> Option<Self> {
        let mut parts = line.splitn(3, ':');
        let (number, controllers, path) = (parts.next()?, parts.next()?, parts.next()?);
        let is_unified = number == "0" && controllers.is_empty();
        let may_limit_memory = is_unified || controllers.split(',').any(|name| name == "memory");
        may_limit_memory.then_some(Self { is_unified, path })
    }
}

/// Returns the lowest memory limit of `cgroup` and those of its ancestors that are visible under
/// the mount point. `mounts` is the contents of `/proc/self/mountinfo`.
fn cgroup_limit(root: &Path, mounts: &str, cgroup: Cgroup<'_>) -> Option<(u64, PathBuf)> {
    // A line has the form: ID PARENT DEVICE ROOT MOUNT-POINT OPTIONS … - TYPE SOURCE SUPER-OPTIONS
    let (mount_root, mount_point) = mounts.lines().find_map(|line| {
        let (mount_fields, fs_fields) = line.split_once(" - ")?;
        let mut fs_fields = fs_fields.split(' ');
        let is_match = match fs_fields.next()? {
            "cgroup2" => cgroup.is_unified,
            "cgroup" => {
                !cgroup.is_unified && fs_fields.nth(1)?.split(',').any(|name| name == "memory")
            }
            _ => false,
        };
        let mut mount_fields = mount_fields.split(' ').skip(3);
        is_match.then_some((mount_fields.next()?, mount_fields.next()?))
    })?;
    let mount_point = root.join(mount_point.trim_start_matches('/'));
    // In a container, the root of the mount may be the container's own cgroup.
    let relative_path = match mount_root {
        "/" => cgroup.path,
        mount_root => cgroup.path.strip_prefix(mount_root).unwrap_or_default(),
    };
    let dir = mount_point.join(relative_path.trim_start_matches('/'));
    let files: &[&str] = if cgroup.is_unified {
        &["memory.max", "memory.high"]
    } else {
        &["memory.limit_in_bytes"]
    };
    let dirs = dir
        .ancestors()
        .take_while(|dir| dir.starts_with(&mount_point));
    dirs.flat_map(|dir| files.iter().map(|file| dir.join(file)))
        .filter_map(|file| {
            let bytes = fs::read_to_string(&file).ok()?.trim().parse::<u64>().ok()?;
            Some((bytes, file.parent()?.to_owned()))
        })
        .filter(|(bytes, _)| *bytes < NO_LIMIT)
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// Returns the available memory of a simulated system that has 1 GiB and these files.
    fn available_with(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().expect("a directory");
        let meminfo = (
            "proc/meminfo",
            "MemTotal:        1048576 kB\nMemFree: 1 kB\n",
        );
        for (path, text) in files.iter().chain([&meminfo]) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent directory")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        available_under(root.path())
    }

    #[test]
    fn without_a_cgroup_limit_the_system_total_applies() {
        assert_eq!(available_with(&[]), Some(1024 * MIB));
        let available_bytes = available_with(&[
            ("proc/self/cgroup", "0::/user.slice\n"),
            (
                "proc/self/mountinfo",
                "35 24 0:30 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n",
            ),
            ("sys/fs/cgroup/user.slice/memory.max", "max\n"),
        ]);
        assert_eq!(available_bytes, Some(1024 * MIB));
    }

    #[test]
    fn the_lowest_limit_of_any_ancestor_applies() {
        let available_bytes = available_with(&[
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
        assert_eq!(available_bytes, Some(256 * MIB));
    }

    #[test]
    fn cgroup_v1_works_when_the_mount_starts_at_the_container() {
        let available_bytes = available_with(&[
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
        assert_eq!(available_bytes, Some(128 * MIB));
    }
}
