//! Decides how many of RocksDB's blob files, which hold the large bodies, compactions may rewrite.
//!
//! RocksDB deletes a blob file once all its bodies are deleted. Jobs mostly finish in arrival
//! order, so that suffices unless many live long. Garbage collection copies the live bodies of a
//! file before it frees any space, so with a backlog that nearly fills the disk it must rewrite
//! only a few files at a time.

/// The number and total size of the blob files, and the free disk space.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlobStats {
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// The part of `bytes` that belongs to deleted bodies.
    pub(super) garbage_bytes: u64,
    /// The free space of the file system.
    pub(super) free_bytes: u64,
}

impl BlobStats {
    /// Returns the value for RocksDB's `blob_garbage_collection_age_cutoff`: the fraction of the
    /// blob files, oldest first, that compactions rewrite.
    ///
    /// It is 0 until the garbage exceeds either the free space or a quarter of the files' size. It
    /// is 1 if most of that size is garbage, and the rest fits in a quarter of the free space.
    /// Otherwise it covers as many files as fit there, but at least one file and at most a quarter
    /// of them.
    pub(super) fn gc_age_cutoff(self) -> String {
        if self.files == 0 || self.garbage_bytes <= self.free_bytes.min(self.bytes / 4) {
            return "0".to_owned();
        }
        let live_bytes = self.bytes.saturating_sub(self.garbage_bytes);
        if live_bytes <= self.garbage_bytes.min(self.free_bytes / 4) {
            return "1".to_owned();
        }
        let average = (self.bytes / self.files).max(1);
        let count = (self.free_bytes / 4 / average).clamp(1, self.files.div_ceil(4));
        // RocksDB multiplies the fraction by the number of files and rounds down, so add half a
        // file.
        let fraction = (count as f64 + 0.5) / self.files as f64;
        format!("{:.9}", fraction.min(1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Returns the number of files that RocksDB would rewrite.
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
        // More than a quarter is garbage. The free space limits the first case, and a quarter of
        // the files the second.
        assert_eq!(files_rewritten(400, 80 * GIB, 30 * GIB, 20 * GIB), 25);
        assert_eq!(files_rewritten(400, 80 * GIB, 30 * GIB, 1_000 * GIB), 100);
        // A drained backlog has left a few jobs in each file.
        assert_eq!(files_rewritten(400, 80 * GIB, 79 * GIB, 20 * GIB), 400);
        // The disk is nearly full.
        assert_eq!(files_rewritten(400, 80 * GIB, 3 * GIB, 2 * GIB), 2);
        assert_eq!(files_rewritten(8, GIB, GIB / 8, GIB / 16), 1);
        assert_eq!(files_rewritten(1, GIB, GIB / 2, GIB), 1);
    }
}
