//! A cluster with a real memory limit and a slow disk, on which no operation may disturb other
//! clients.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::fs::{Advice, FsWord, fadvise, statfs};

use super::bystanders::{self, Disruption};
use super::cluster::{Cluster, largest};
use super::context::ExperimentContext;
use super::verdict::{Verdict, format_bytes};
use crate::api::Api;
use crate::parallel;
use crate::servers::{Cgroup, DiskControl, api_address};

const MEMORY_BYTES: u64 = 1 << 30;
/// The only non-default setting. By default, a node refuses webhooks to a loopback address.
const SETTINGS: &[&str] = &["push_allow=127.0.0.1/32"];
const SYNC: Duration = Duration::from_millis(2);
const READ: Duration = Duration::from_millis(1);
const WAIT_MAX: Duration = Duration::from_millis(250);
/// The timeout for the requests under test. It is generous, because an expensive request is allowed
/// to be slow as long as it does not delay other clients.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const TMPFS_MAGIC: FsWord = 0x0102_1994;

pub(super) struct ConstrainedCluster {
    pub(super) cluster: Cluster,
    disk: DiskControl,
    iops: Option<u64>,
}

/// The result of one operation under test, and the longest wait that it caused for other clients.
pub(super) struct Observation {
    pub(super) verdict: Verdict,
    /// The longest wait of another client, or `Duration::MAX` if the cluster stopped responding.
    pub(super) longest_wait: Duration,
}

impl ConstrainedCluster {
    /// Starts a cluster. To save time, slow reads and `iops` apply only in [`Self::observe`].
    pub(super) fn start(
        context: &ExperimentContext,
        name: &str,
        iops: Option<u64>,
    ) -> anyhow::Result<Self> {
        let args = context.args;
        let is_in_memory = statfs(&args.data_dir)?.f_type == TMPFS_MAGIC;
        ensure!(
            !is_in_memory,
            "--data-dir is on tmpfs, which has no cold reads"
        );
        let (launcher, disk) = context.work_dir.launcher(name)?.with_slow_disk(SYNC)?;
        let cgroups = (0..args.nodes)
            .map(|node| Cgroup::create(&launcher, node, MEMORY_BYTES))
            .collect::<anyhow::Result<_>>()
            .context("can't limit the nodes' memory, which needs root or a delegated cgroup")?;
        let cluster =
            Cluster::start_in_cgroups(&args.trellis, args.nodes, launcher, SETTINGS, cgroups)?;
        cluster.check_slow_disk()?;
        Ok(Self {
            cluster,
            disk,
            iops,
        })
    }

    /// Returns a client of the leader's HTTP API.
    pub(super) fn api(&self) -> anyhow::Result<Api> {
        let address = api_address(&self.cluster.leader()?)?;
        Ok(Api::with_timeout(&address, REQUEST_TIMEOUT))
    }

    /// Moves new jobs from the nodes' write buffers to files, so that the jobs can be evicted from
    /// the page cache.
    pub(super) fn flush(&self) -> anyhow::Result<()> {
        parallel::map(self.cluster.targets(), |node| {
            self.cluster.run_cli(&node, "snapshot")
        })?;
        Ok(())
    }

    /// Runs `operation` with a cold cache and a slow disk, and judges its effect on other clients
    /// until `aftermath` after its end. `operation` returns a description of the work that it did.
    pub(super) fn observe(
        &self,
        name: &str,
        aftermath: Duration,
        operation: impl FnOnce() -> anyhow::Result<String>,
    ) -> anyhow::Result<Observation> {
        for node in 0..self.cluster.nodes() {
            evict(&self.cluster.state_dir(node)).context("can't drop the page cache")?;
        }
        let earlier_reads = self.disk.delayed_reads()?;
        self.disk.set(READ, self.iops)?;
        let observed = bystanders::observe(&self.cluster.targets(), aftermath, operation);
        self.disk.set(Duration::ZERO, None)?;
        let (value, longest_wait, result) = match observed {
            Ok((work, disruption)) => {
                let value = format!(
                    "others waited {:>4} ms; elections: {}; {} resident; {} cold reads; {}",
                    disruption.longest_pause.as_millis(),
                    disruption.elections,
                    format_bytes(largest(&self.cluster.rss())),
                    self.disk.delayed_reads()? - earlier_reads,
                    work.as_deref().unwrap_or("failed"),
                );
                (
                    value,
                    disruption.longest_pause,
                    work.and(check_undisturbed(disruption)),
                )
            }
            Err(error) => ("not measured".to_owned(), Duration::MAX, Err(error)),
        };
        let result = self.check_alive().and(result);
        let target = format!("{WAIT_MAX:?}, no election or exit");
        let mut verdict = Verdict::new(name, value, target, result.is_ok());
        verdict.error = result.err().map(|error| format!("{error:#}"));
        Ok(Observation {
            verdict,
            longest_wait,
        })
    }

    /// Fails if a node has exited.
    pub(super) fn check_alive(&self) -> anyhow::Result<()> {
        for (node, cgroup) in self.cluster.cgroups.iter().enumerate() {
            ensure!(
                cgroup.oom_kills()? == 0,
                "node {node} exceeded its memory limit"
            );
            ensure!(!cgroup.is_empty()?, "node {node} exited");
        }
        Ok(())
    }
}

impl Drop for ConstrainedCluster {
    fn drop(&mut self) {
        // Kill the nodes, because a graceful shutdown would spend time flushing data that is about
        // to be deleted.
        self.cluster.kill();
    }
}

fn check_undisturbed(disruption: Disruption) -> anyhow::Result<()> {
    if let Some(error) = disruption.error {
        return Err(error.context("another client"));
    }
    ensure!(disruption.elections == 0, "an election happened");
    ensure!(
        disruption.longest_pause <= WAIT_MAX,
        "others waited too long"
    );
    Ok(())
}

/// Drops the files under `path` from the page cache, without affecting other programs.
fn evict(path: &Path) -> std::io::Result<()> {
    if !path.is_dir() {
        let file = File::open(path)?;
        // Sync first, because the kernel does not evict dirty pages.
        file.sync_data()?;
        return Ok(fadvise(&file, 0, None, Advice::DontNeed)?);
    }
    for entry in std::fs::read_dir(path)? {
        match evict(&entry?.path()) {
            // A compaction has deleted the file since the directory was listed.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}
