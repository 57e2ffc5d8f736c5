//! Steps that restart the nodes, one at a time, with the current or the previous release.

use std::path::Path;

use anyhow::Result;
use rand::rngs::StdRng;
use trellis_chaos::{Cluster, InjectedFault, NemesisKind, OneShotNemesis, READY_TIMEOUT, restart};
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
        }
        let observation = "all nodes were ready after each restart";
        Ok(InjectedFault::new(cluster.all_members(), observation))
    }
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
