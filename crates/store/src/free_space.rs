//! Measures the free space of a file system.

use std::io;
use std::path::Path;

/// The free and total space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    /// The space that is available to this process, which excludes the blocks reserved for root.
    pub free: u64,
    pub total: u64,
}

/// Returns the space of the file system that contains `dir`. Every node reports its free space to the leader (design
/// 11.5).
pub fn free_space(dir: &Path) -> io::Result<FreeSpace> {
    let stats = rustix::fs::statvfs(dir)?;
    Ok(FreeSpace {
        free: stats.f_bavail.saturating_mul(stats.f_frsize),
        total: stats.f_blocks.saturating_mul(stats.f_frsize),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_positive_and_at_most_the_total() {
        let dir = tempfile::tempdir().unwrap();
        let space = free_space(dir.path()).unwrap();
        assert!(space.free > 0 && space.free <= space.total, "{space:?}");
    }
}
