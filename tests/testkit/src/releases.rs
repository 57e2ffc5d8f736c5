//! Binaries and data files of earlier releases.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use crate::repository_path;

/// An earlier release.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// Its commit, abbreviated as in `tests/folders` and `tests/tiers.toml`.
    pub commit: &'static str,
    /// The highest feature level that it supports.
    pub level: u32,
}

impl Release {
    /// The first release, which has no managed queues.
    pub const FIRST: Self = Self {
        commit: "500ebc8",
        level: 1,
    };
    /// Release 0.1.0.
    pub const V0_1: Self = Self {
        commit: "1f0abf3",
        level: 2,
    };
    /// Release 0.2.0.
    pub const V0_2: Self = Self {
        commit: "1a58b01",
        level: 3,
    };
    /// Release 0.3.0.
    pub const V0_3: Self = Self {
        commit: "fdfd316",
        level: 4,
    };
    /// Release 0.4.0.
    pub const V0_4: Self = Self {
        commit: "7a32837",
        level: 5,
    };
    /// Release 0.5.0.
    pub const V0_5: Self = Self {
        commit: "0a92129",
        level: 6,
    };
    /// Release 0.6.0.
    pub const V0_6: Self = Self {
        commit: "ce5ddb2",
        level: 7,
    };

    /// Returns the path of the release's binary, and builds it first if it is not cached. Panics if
    /// the build fails.
    pub fn binary(self) -> PathBuf {
        let built = Command::new("sh")
            .arg(repository_path("tests/scripts/old.sh"))
            .arg(self.commit)
            .output()
            .expect("a shell");
        assert!(
            built.status.success(),
            "{}",
            String::from_utf8_lossy(&built.stderr)
        );
        String::from_utf8_lossy(&built.stdout).trim().into()
    }

    /// Extracts the release's archived data files (`tests/folders`) into `directory`. Panics if
    /// there is no such archive.
    pub fn unpack(self, directory: &Path) {
        let archive = repository_path(&format!("tests/folders/{}.tar.gz", self.commit));
        let unpacked = Command::new("tar")
            .args(["-x", "-z", "-f"])
            .arg(archive)
            .arg("-C")
            .arg(directory)
            .status();
        assert!(unpacked.expect("tar").success());
    }
}
