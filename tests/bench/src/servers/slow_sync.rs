//! Slows down the syncs of a server with a preloaded library. Unlike the faulty file system of the
//! chaos suite, it needs no root and adds no cost to other calls.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::{Launcher, Server};

const LIBRARY: &str = "slow_sync.so";

impl Launcher {
    /// Makes each of the server's syncs take at least `duration`.
    pub(crate) fn with_slow_syncs(mut self, duration: Duration) -> anyhow::Result<Self> {
        let library = self.dir.join(LIBRARY);
        let source = library.with_extension("c");
        std::fs::write(&source, include_str!("slow_sync.c"))?;
        let status = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .arg(format!("-DSYNC_NANOS={}", duration.as_nanos()))
            .status()
            .context("can't start cc")?;
        ensure!(status.success(), "can't compile {}", source.display());
        self.environment
            .push(("LD_PRELOAD", library.display().to_string()));
        Ok(self)
    }
}

impl Server {
    /// Fails unless every process has loaded the library. A static binary would ignore it.
    pub(crate) fn check_slow_syncs(&self) -> anyhow::Result<()> {
        for pid in self.pids() {
            let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
            ensure!(maps.contains(LIBRARY), "{} ignores LD_PRELOAD", self.name);
        }
        Ok(())
    }
}
