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
use crate::cluster::{Cluster, node_name};

/// "Belongs to another cluster, is stale or removed."
pub(super) const EXIT_FOREIGN_DIR: i32 = 76;

/// How long a node may take to learn from the others that it must not take part.
pub(super) const REJECTION_TIMEOUT: Duration = Duration::from_secs(40);

/// All files under a folder, in order.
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

/// Waits until a started node has ended by itself because its folder must not be used.
pub(super) fn wait_for_rejection(cluster: &mut Cluster, node: usize) -> Result<()> {
    cluster.node(node).wait_for_exit(REJECTION_TIMEOUT)?;
    cluster.record_event(node, NodeEvent::Killed);
    let code = cluster.node(node).exit_code();
    if code != Some(EXIT_FOREIGN_DIR) {
        let log_tail = cluster.node(node).log_tail(10);
        bail!(
            "{} ended with {code:?}, not {EXIT_FOREIGN_DIR}:\n{log_tail}",
            node_name(node)
        );
    }
    Ok(())
}

/// An older copy of a node's folder is put in its place. The node must not start with it; with an
/// empty folder it may come back.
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
        // The node may have a disk of its own, from which nothing can be moved here and back.
        copy_dir(&copy_path, &data_dir)?;
        fs::remove_dir_all(&copy_path)?;
        cluster.start(node)?;
        wait_for_rejection(cluster, node)?;
        self.node = Some(node);
        let observation = format!("{} refuses its older folder", node_name(node));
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

/// A node's folder is deleted. It comes back under a new id.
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
        let observation = format!("{} ({id}) has nothing left", node_name(node));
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
            bail!(
                "{} came back under the id that it lost: {new_id}",
                node_name(node)
            );
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(2)
    }
}

/// The log of a killed node gets some sectors of a further write at its end, as a power cut leaves
/// them.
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
        // Never all of them: that would be a write.
        written[random.random_range(0..sectors)] = false;
        inject_torn_write(&cluster.data_dir(node), &written)?;
        self.node = Some(node);
        let observation = format!(
            "{}: {} of {sectors} sectors of a write behind the log",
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
