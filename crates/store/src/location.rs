//! Tells a data directory from its copies.
//!
//! A copy of the files has another inode number. A disk image has the same number, so a location
//! also names the machine.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// What identifies a machine. A value that cannot be read is empty.
pub(crate) struct Host {
    boot_id: String,
    /// Containers often have none.
    machine_id: String,
    name: String,
}

impl Host {
    pub(crate) fn current() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default().trim().into();
        Self {
            boot_id: read("/proc/sys/kernel/random/boot_id"),
            machine_id: read("/etc/machine-id"),
            name: read("/proc/sys/kernel/hostname"),
        }
    }

    /// Returns values that each identify `dir` on this machine.
    ///
    /// The first holds until the machine restarts, because device numbers can change then. The
    /// second survives a restart. It includes the host name, because a cloned virtual machine may
    /// keep its machine ID.
    pub(crate) fn locate(&self, dir: &Path) -> Vec<String> {
        let Ok(metadata) = dir.metadata() else {
            return Vec::new();
        };
        let inode = metadata.ino();
        let mut location = vec![format!("{} {} {inode}", self.boot_id, metadata.dev())];
        if !self.machine_id.is_empty()
            && let Ok(path) = dir.canonicalize()
        {
            let path = path.display();
            location.push(format!("{} {} {path} {inode}", self.machine_id, self.name));
        }
        location
    }

    /// Whether `dir` is the directory for which [`Self::locate`] returned `location`.
    pub(crate) fn is_at(&self, dir: &Path, location: &[String]) -> bool {
        let current = self.locate(dir);
        current.iter().any(|value| location.contains(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(boot_id: &str, machine_id: &str, name: &str) -> Host {
        Host {
            boot_id: boot_id.to_owned(),
            machine_id: machine_id.to_owned(),
            name: name.to_owned(),
        }
    }

    #[test]
    fn a_directory_is_recognized_after_a_reboot_but_its_copies_are_not() {
        let original = tempfile::tempdir().unwrap();
        let copy = tempfile::tempdir().unwrap();
        let location = host("boot-1", "machine-1", "a").locate(original.path());

        let rebooted = host("boot-2", "machine-1", "a");
        assert!(rebooted.is_at(original.path(), &location));
        assert!(!rebooted.is_at(copy.path(), &location));
        let with_disk_image = host("boot-2", "machine-2", "a");
        assert!(!with_disk_image.is_at(original.path(), &location));
        let cloned = host("boot-2", "machine-1", "b");
        assert!(!cloned.is_at(original.path(), &location));
    }

    #[test]
    fn without_a_machine_id_only_the_same_boot_counts() {
        let dir = tempfile::tempdir().unwrap();
        let location = host("boot-1", "", "trellis-0").locate(dir.path());
        assert!(host("boot-1", "", "other-pod").is_at(dir.path(), &location));
        assert!(!host("boot-2", "", "trellis-0").is_at(dir.path(), &location));
    }
}
