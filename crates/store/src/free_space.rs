//! Measures the free space of a file system.

use std::io;
use std::path::Path;

use trellis_types::DiskSpace;

/// Returns the space of the file system that contains `dir`. Every node reports its free space to
/// the leader (design 11.5).
pub fn free_space(dir: &Path) -> io::Result<DiskSpace> {
    let stats = rustix::fs::statvfs(dir)?;
    Ok(DiskSpace {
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
