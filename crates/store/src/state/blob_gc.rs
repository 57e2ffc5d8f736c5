//! Files with bodies, and when it is worth to rewrite some.
//!
//! RocksDB removes a file when its last body is dead. Jobs are mostly done in the order in which they came, so
//! that is enough while few live long. A rewrite copies living bodies before it frees anything: of a backlog that
//! nearly fills the disk it must not touch much at once.

/// What there is of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlobStats {
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// Of these bytes, those of deleted jobs.
    pub(super) garbage_bytes: u64,
    /// On the whole disk.
    pub(super) free_bytes: u64,
}

impl BlobStats {
    /// The share of the oldest files that compactions rewrite, as RocksDB wants it: as many as need a quarter of
    /// the free room at most, but one at least. None while less is dead than is free, and than a quarter.
    pub(super) fn gc_age_cutoff(self) -> String {
        if self.files == 0 || self.garbage_bytes <= self.free_bytes.min(self.bytes / 4) {
            return "0".to_owned();
        }
        let average = (self.bytes / self.files).max(1);
        let count = (self.free_bytes / 4 / average).clamp(1, self.files.div_ceil(4));
        // It multiplies and rounds down.
        let fraction = (count as f64 + 0.5) / self.files as f64;
        format!("{:.9}", fraction.min(1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// How many files that are.
    fn files_rewritten(files: u64, bytes: u64, garbage_bytes: u64, free_bytes: u64) -> u64 {
        let stats = BlobStats {
            files,
            bytes,
            garbage_bytes,
            free_bytes,
        };
        let fraction: f64 = stats.gc_age_cutoff().parse().expect("a number");
        assert!((0.0..=1.0).contains(&fraction), "{fraction}");
        (fraction * files as f64) as u64
    }

    #[test]
    fn no_files_are_rewritten_for_little_garbage() {
        assert_eq!(files_rewritten(0, 0, 0, 50 * GIB), 0);
        assert_eq!(files_rewritten(400, 80 * GIB, 0, 2 * GIB), 0);
        assert_eq!(files_rewritten(400, 80 * GIB, GIB, 20 * GIB), 0);
    }

    #[test]
    fn the_number_of_rewritten_files_is_limited_by_free_space() {
        // A quarter is dead: some old files, and not more than fit.
        assert_eq!(files_rewritten(400, 80 * GIB, 30 * GIB, 20 * GIB), 25);
        assert_eq!(files_rewritten(400, 80 * GIB, 30 * GIB, 1_000 * GIB), 100);
        // The disk is nearly full.
        assert_eq!(files_rewritten(400, 80 * GIB, 3 * GIB, 2 * GIB), 2);
        assert_eq!(files_rewritten(8, GIB, GIB / 8, GIB / 16), 1);
        assert_eq!(files_rewritten(1, GIB, GIB / 2, GIB), 1);
    }
}
