//! The nemesis that flips a bit in one of a node's files.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom as _};

use super::{InjectedFault, Nemesis, files::list_files};
use crate::cluster::{Cluster, READY_TIMEOUT, node_name, wait_until};

/// How long a node may take to create a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// The part of the data directory in which a file is corrupted.
#[derive(Clone, Copy, Debug)]
enum FlipTarget {
    Log,
    State,
    Snapshot,
}

/// Kills a follower and flips one bit in one of its files. The node must either detect the damage
/// or be unaffected by it. The checker and the final comparison of digests would reveal silent
/// corruption.
#[derive(Debug)]
pub(super) struct BitFlip {
    target: FlipTarget,
    node: Option<usize>,
}

impl BitFlip {
    pub(super) fn log() -> Self {
        Self {
            target: FlipTarget::Log,
            node: None,
        }
    }

    pub(super) fn state() -> Self {
        Self {
            target: FlipTarget::State,
            node: None,
        }
    }

    pub(super) fn snapshot() -> Self {
        Self {
            target: FlipTarget::Snapshot,
            node: None,
        }
    }

    /// Chooses a random non-empty file in the target directory.
    fn pick_file(&self, data_dir: &Path, random: &mut StdRng) -> Result<PathBuf> {
        let dir = match self.target {
            FlipTarget::Log => "log",
            FlipTarget::State => "state",
            FlipTarget::Snapshot => "snapshots",
        };
        let mut candidates = list_files(&data_dir.join(dir))?;
        candidates.retain(|file| {
            let file_name = file.file_name().unwrap_or_default().to_string_lossy();
            // Skip the scrub's schedule and RocksDB's diagnostic logs, lock file and options files,
            // whose contents no job depends on.
            let is_read = !file_name.starts_with("LOG")
                && file_name != "LOCK"
                && file_name != "scrub"
                && !file_name.starts_with("OPTIONS");
            is_read && fs::metadata(file).is_ok_and(|metadata| metadata.len() > 0)
        });
        let file = candidates.choose(random);
        file.cloned()
            .with_context(|| format!("there is no file in {dir}"))
    }
}

impl Nemesis for BitFlip {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.random_follower(random)?;
        if matches!(self.target, FlipTarget::Snapshot) {
            let response =
                cluster.admin_request(node, "POST", "/v1/snapshot", "{}", SNAPSHOT_TIMEOUT)?;
            if response.status != 200 {
                bail!("snapshot: {} {}", response.status, response.body);
            }
        }
        let data_dir = cluster.data_dir(node);
        if matches!(self.target, FlipTarget::Snapshot) {
            wait_until(SNAPSHOT_TIMEOUT, "the snapshot exists", || {
                self.pick_file(&data_dir, random).map(|_| ())
            })?;
        }
        cluster.kill(node)?;
        let file = self.pick_file(&data_dir, random)?;
        let handle = fs::File::options().read(true).write(true).open(&file)?;
        let length = handle.metadata()?.len();
        // Avoid both ends of the file. A torn write at the end is a different fault.
        let offset = random.random_range(length / 8..=(length * 7 / 8).min(length - 1));
        let mut byte = [0];
        handle.read_exact_at(&mut byte, offset)?;
        byte[0] ^= 1 << random.random_range(0..8);
        handle.write_all_at(&byte, offset)?;
        self.node = Some(node);
        let file = file.strip_prefix(&data_dir).unwrap_or(&file);
        let observation = format!(
            "{}: flipped a bit in byte {offset} of {length} of {}",
            node_name(node),
            file.display()
        );
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        // The node may detect the damage at any later time, and must then be restarted or rebuilt.
        cluster.mark_damaged(node);
        cluster.start(node)?;
        cluster.wait_until_ready(READY_TIMEOUT).map(|_| ())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(1)
    }
}
