//! Steps that restart the nodes, one at a time, with the current or the previous release.

use std::path::Path;

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use trellis_chaos::{
    Cluster, InjectedFault, NemesisKind, OneShotNemesis, READY_TIMEOUT, restart, wait_until,
};
use trellis_testkit::Release;

use crate::current_binary;

/// The number of a rolling upgrade in the fault report.
const ROLLING_UPGRADE: u32 = 44;

pub(crate) const UPGRADE: NemesisKind =
    NemesisKind::new("upgrade", ROLLING_UPGRADE, "a rolling upgrade", || {
        Box::new(Rollouts(&[&[Build::Current]]))
    });

pub(crate) const ROLLBACK: NemesisKind =
    NemesisKind::new("rollback", ROLLING_UPGRADE, "a rolling downgrade", || {
        Box::new(Rollouts(&[&[Build::Previous]]))
    });

/// This needs two groups.
pub(crate) const ALTERNATION: NemesisKind = NemesisKind::new(
    "alternation",
    ROLLING_UPGRADE,
    "one group is upgraded while the other is rolled back",
    || {
        Box::new(Rollouts(&[
            &[Build::Current, Build::Previous],
            &[Build::Previous, Build::Current],
            &[Build::Current, Build::Previous],
            &[Build::Current, Build::Current],
        ]))
    },
);

#[derive(Clone, Copy)]
enum Build {
    Previous,
    Current,
}

/// A sequence of rollouts, each with a build for every group. The groups take turns to restart a
/// node, so that both are mixed at the same time.
struct Rollouts(&'static [&'static [Build]]);

impl OneShotNemesis for Rollouts {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let previous = Release::PREVIOUS.binary();
        let current = current_binary();
        for builds in self.0 {
            for position in 0..cluster.members().len() {
                for (group, build) in builds.iter().enumerate() {
                    cluster.select_group(group);
                    let node = cluster.members()[position];
                    let binary = match build {
                        Build::Previous => &previous,
                        Build::Current => &current,
                    };
                    switch_binary(cluster, node, binary)?;
                }
            }
            check_old_peers(cluster, &current)?;
        }
        let observation = "all nodes were ready after each restart";
        Ok(InjectedFault::new(cluster.all_members(), observation))
    }
}

/// Waits until each upgraded node reports peers without a secret exactly if there are any.
fn check_old_peers(cluster: &mut Cluster, current: &Path) -> Result<()> {
    let mut upgraded = cluster.all_members();
    upgraded.retain(|node| cluster.node(*node).launch.binary == current);
    let is_mixed = upgraded.len() < cluster.all_members().len();
    for node in upgraded {
        wait_until(READY_TIMEOUT, "the status names the old nodes", || {
            let status = cluster.status(node)?;
            ensure!(status["old_peers"].is_array() == is_mixed, "{status}");
            Ok(())
        })?;
    }
    Ok(())
}

fn switch_binary(cluster: &mut Cluster, node: usize, binary: &Path) -> Result<()> {
    let launch = &mut cluster.node(node).launch;
    if launch.binary == binary {
        return Ok(());
    }
    binary.clone_into(&mut launch.binary);
    restart(cluster, node)?;
    cluster.wait_until_ready(READY_TIMEOUT)?;
    Ok(())
}
