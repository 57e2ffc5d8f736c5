//! Makes a scrub read the disk instead of the kernel's page cache.

use std::{fs::File, path::Path};

use rustix::fs::{Advice, fadvise};

/// Asks the kernel to drop its cached copy of a file. Errors are left to the following read.
pub(crate) fn evict(path: &Path) {
    if let Ok(file) = File::open(path) {
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
    }
}
