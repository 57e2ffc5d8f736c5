//! Slows down the disk of a server with a preloaded library. Unlike the faulty file system of the
//! chaos suite, it needs no root and adds no cost to other calls.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::{Launcher, Server};

const LIBRARY: &str = "slow_disk.so";
/// The environment variable that names the file of a [`DiskControl`].
const CONTROL_VARIABLE: &str = "BENCH_DISK";

/// Changes the disk speed of running nodes. It writes to a control file that `slow_disk.so`, which
/// is preloaded into each node, maps into memory.
pub(crate) struct DiskControl(File);

impl DiskControl {
    const READ_NANOS_OFFSET: u64 = 0;
    const OPERATION_NANOS_OFFSET: u64 = 8;
    const DELAYED_READS_OFFSET: u64 = 16;
    const FILE_BYTES: u64 = 24;

    /// Sets the minimum time of a read that misses the page cache, and how many such reads and
    /// syncs a node may make per second.
    pub(crate) fn set(&self, read: Duration, iops: Option<u64>) -> anyhow::Result<()> {
        let read_nanos = u64::try_from(read.as_nanos())?;
        let operation_nanos = iops.map_or(0, |iops| 1_000_000_000 / iops);
        self.0
            .write_all_at(&read_nanos.to_ne_bytes(), Self::READ_NANOS_OFFSET)?;
        self.0
            .write_all_at(&operation_nanos.to_ne_bytes(), Self::OPERATION_NANOS_OFFSET)?;
        Ok(())
    }

    /// Returns how many reads have been delayed on all nodes together.
    pub(crate) fn delayed_reads(&self) -> anyhow::Result<u64> {
        let mut bytes = [0; 8];
        self.0
            .read_exact_at(&mut bytes, Self::DELAYED_READS_OFFSET)?;
        Ok(u64::from_ne_bytes(bytes))
    }
}

impl Launcher {
    /// Makes each of the server's syncs take at least `duration`.
    pub(crate) fn with_slow_syncs(self, duration: Duration) -> anyhow::Result<Self> {
        self.preload(duration, None)
    }

    /// Like [`Self::with_slow_syncs`], but also returns a handle that can delay reads and limit
    /// IOPS.
    pub(crate) fn with_slow_disk(mut self, sync: Duration) -> anyhow::Result<(Self, DiskControl)> {
        let path = self.dir.join("disk-control");
        let file = File::create_new(&path)?;
        file.set_len(DiskControl::FILE_BYTES)?;
        self.environment
            .push((CONTROL_VARIABLE, path.display().to_string()));
        let flag = format!("-DCONTROL_VARIABLE={CONTROL_VARIABLE:?}");
        Ok((self.preload(sync, Some(flag))?, DiskControl(file)))
    }

    fn preload(mut self, sync: Duration, compiler_flag: Option<String>) -> anyhow::Result<Self> {
        let library = self.dir.join(LIBRARY);
        let source = library.with_extension("c");
        std::fs::write(&source, include_str!("slow_disk.c"))?;
        let status = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .arg(format!("-DSYNC_NANOS={}", sync.as_nanos()))
            .args(compiler_flag)
            .status()
            .context("can't start cc")?;
        ensure!(status.success(), "can't compile {}", source.display());
        self.environment
            .push(("LD_PRELOAD", library.display().to_string()));
        Ok(self)
    }
}

impl Server {
    /// Fails unless every server process has loaded `slow_disk.so`, which delays its syncs. A
    /// statically linked binary would ignore `LD_PRELOAD`.
    pub(crate) fn check_slow_syncs(&self) -> anyhow::Result<()> {
        for pid in self.pids() {
            let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
            ensure!(maps.contains(LIBRARY), "{} ignores LD_PRELOAD", self.name);
        }
        Ok(())
    }
}
