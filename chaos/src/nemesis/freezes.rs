//! The nemesis that freezes a node's process.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rand::rngs::StdRng;

use super::{InjectedFault, Nemesis};
use crate::cluster::{Cluster, node_name};

/// Stops one node with SIGSTOP, and resumes it with SIGCONT.
#[derive(Debug)]
pub(super) struct Freeze {
    targets_leader: bool,
    seconds: u64,
    victim: Option<usize>,
    /// Whether the frozen node was the leader and a majority is unaffected, so that another node
    /// must take over.
    expects_new_leader: bool,
}

impl Freeze {
    pub(super) fn leader(seconds: u64) -> Self {
        Self {
            targets_leader: true,
            seconds,
            victim: None,
            expects_new_leader: false,
        }
    }

    pub(super) fn follower(seconds: u64) -> Self {
        Self {
            targets_leader: false,
            ..Self::leader(seconds)
        }
    }
}

impl Nemesis for Freeze {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let victim = if self.targets_leader {
            cluster.leader_or_any(random)?
        } else {
            cluster.random_follower(random)?
        };
        let was_leader = cluster
            .current_leader()
            .is_some_and(|claim| claim.0 == victim);
        self.expects_new_leader = was_leader && cluster.has_majority_without(victim);
        cluster.freeze(victim)?;
        self.victim = Some(victim);
        Ok(InjectedFault::new(
            [victim],
            format!("{} is frozen", node_name(victim)),
        ))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(victim) = self.victim.take() else {
            return Ok(());
        };
        let new_leader = if self.expects_new_leader {
            Some(
                cluster
                    .wait_for_new_leader(victim)
                    .context("while the leader is frozen"),
            )
        } else {
            None
        };
        cluster.thaw(victim)?;
        new_leader.transpose()?;
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }
}
