//! Nemeses that tamper with a stopped node's data directory: a stale copy, deletion, and a torn
//! write.

use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use rand::{RngExt, rngs::StdRng};
use trellis_checker::history::NodeEvent;
use trellis_store::tamper::inject_torn_write;

use super::{InjectedFault, Nemesis};
use crate::cluster::{Cluster, EXIT_INCOMPATIBLE, Rejection, node_name};

/// How long a node may take to learn from its peers that it must not participate, and to exit.
pub(super) const REJECTION_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns the paths of all files under `dir`, recursively and sorted.
pub(super) fn list_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).with_context(|| dir.display().to_string())? {
            let path = entry?.path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}

fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    for file in list_files(from)? {
        let target = to.join(file.strip_prefix(from)?);
        if let Some(dir) = target.parent() {
            fs::create_dir_all(dir)?;
        }
        fs::copy(&file, &target)?;
    }
    Ok(())
}

/// Waits until the node exits, and verifies that its exit code is [`EXIT_INCOMPATIBLE`].
pub(super) fn wait_for_rejection(
    cluster: &mut Cluster,
    node: usize,
    reason: Rejection,
) -> Result<()> {
    cluster.allow_rejection(node, reason);
    cluster.node(node).wait_for_exit(REJECTION_TIMEOUT)?;
    cluster.record_event(node, NodeEvent::Killed);
    let code = cluster.node(node).exit_code();
    if code != Some(EXIT_INCOMPATIBLE) {
        let log_tail = cluster.node(node).log_tail(10);
        bail!(
            "{} exited with {code:?}, not {EXIT_INCOMPATIBLE}:\n{log_tail}",
            node_name(node)
        );
    }
    Ok(())
}

/// Replaces a follower's data directory with an older copy. The node must refuse to run with it,
/// and then rejoins with an empty directory.
#[derive(Debug, Default)]
pub(super) struct StaleDataDir {
    node: Option<usize>,
}

impl Nemesis for StaleDataDir {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.random_follower(random)?;
        let data_dir = cluster.data_dir(node);
        let copy_path = cluster.work_dir().join("older-copy");
        cluster.kill(node)?;
        copy_dir(&data_dir, &copy_path)?;
        cluster.start(node)?;
        thread::sleep(Duration::from_secs(4));
        cluster.kill(node)?;
        fs::remove_dir_all(&data_dir)?;
        // Copy instead of renaming, because the data directory may be on another file system.
        copy_dir(&copy_path, &data_dir)?;
        fs::remove_dir_all(&copy_path)?;
        cluster.start(node)?;
        wait_for_rejection(cluster, node, Rejection::Stale)?;
        self.node = Some(node);
        let observation = format!("{} rejected its stale data directory", node_name(node));
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        fs::remove_dir_all(cluster.data_dir(node))?;
        cluster.start(node)
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(1)
    }
}

/// Kills a node and deletes its data directory. The node must rejoin with a new ID.
#[derive(Debug, Default)]
pub(super) struct DeletedDataDir {
    node: Option<(usize, String)>,
}

impl Nemesis for DeletedDataDir {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.leader_or_any(random)?;
        let id = cluster.status(node)?["node"].to_string();
        cluster.kill(node)?;
        fs::remove_dir_all(cluster.data_dir(node))?;
        let observation = format!("{} ({id}) lost its data directory", node_name(node));
        self.node = Some((node, id));
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some((node, old_id)) = self.node.take() else {
            return Ok(());
        };
        cluster.start(node)?;
        cluster.wait_until_ready(crate::cluster::READY_TIMEOUT)?;
        let new_id = cluster.status(node)?["node"].to_string();
        if new_id == old_id {
            bail!("{} rejoined with its old ID: {new_id}", node_name(node));
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(2)
    }
}

/// Kills a follower and appends some of the sectors of an incomplete write to its log, as a power
/// cut would.
#[derive(Debug, Default)]
pub(super) struct TornWrite {
    node: Option<usize>,
}

impl Nemesis for TornWrite {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.random_follower(random)?;
        cluster.kill(node)?;
        let sectors = random.random_range(2..40);
        let mut written: Vec<bool> = (0..sectors).map(|_| random.random()).collect();
        // Leave out at least one sector, or the write would be complete.
        written[random.random_range(0..sectors)] = false;
        inject_torn_write(&cluster.data_dir(node), &written)?;
        self.node = Some(node);
        let observation = format!(
            "{}: {} of {sectors} sectors of a torn write appended to the log",
            node_name(node),
            written.iter().filter(|is_written| **is_written).count()
        );
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        cluster.start(node)
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(1)
    }
}
