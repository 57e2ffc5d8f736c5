//! Nemeses that change the nodes' wall clocks.

use std::{thread, time::Duration};

use anyhow::Result;
use rand::{RngExt, rngs::StdRng};

use super::{InjectedFault, Nemesis, OneShotNemesis};
use crate::cluster::{Cluster, node_name};

/// How far the followers' clocks are set back or ahead: ten minutes, in seconds.
const SKEW_S: i64 = 600;

/// Sets the leader's wall clock an hour ahead, then an hour behind, and then to the real time.
#[derive(Debug)]
pub(super) struct ClockSteps;

impl OneShotNemesis for ClockSteps {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let leader = cluster.wait_for_leader()?;
        for step in [3_600, -3_600, 0] {
            cluster.set_clock(leader, step)?;
            thread::sleep(Duration::from_secs(2));
        }
        let observation = format!(
            "{} was set to +1 h, -1 h and the correct time",
            node_name(leader)
        );
        Ok(InjectedFault::new([leader], observation))
    }
}

/// Skews the followers' wall clocks and kills the leader, so that the new leader has a wrong clock.
#[derive(Debug, Default)]
pub(super) struct SkewedFailover {
    victim: Option<usize>,
}

impl Nemesis for SkewedFailover {
    fn inject(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let leader = cluster.wait_for_leader()?;
        let others = cluster
            .running_members()
            .into_iter()
            .filter(|node| *node != leader);
        for (node, skew) in others.zip([-SKEW_S, SKEW_S]).collect::<Vec<_>>() {
            cluster.set_clock(node, skew)?;
        }
        cluster.kill(leader)?;
        self.victim = Some(leader);
        let next = cluster.wait_for_new_leader(leader)?;
        let observation = format!(
            "leadership moved from {} to {}",
            node_name(leader),
            node_name(next)
        );
        Ok(InjectedFault::new([leader], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        if let Some(victim) = self.victim.take() {
            cluster.start(victim)?;
        }
        for node in cluster.running_members() {
            cluster.set_clock_unverified(node, 0)?;
        }
        Ok(())
    }
}

/// Makes one node's wall clock jump back and forth between 30 s ahead and 30 s behind.
#[derive(Debug, Default)]
pub(super) struct ClockStrobe {
    node: Option<usize>,
}

impl Nemesis for ClockStrobe {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.leader_or_any(random)?;
        self.node = Some(node);
        cluster.set_clock(node, 30)?;
        for jump in 0..20 {
            let offset_s = if jump % 2 == 0 { -30 } else { 30 };
            cluster.set_clock_unverified(node, offset_s)?;
            thread::sleep(Duration::from_millis(random.random_range(50..400)));
        }
        Ok(InjectedFault::new(
            [node],
            format!("{} was set to +30 s, followed by 20 jumps", node_name(node)),
        ))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        self.node
            .take()
            .map_or(Ok(()), |node| cluster.set_clock(node, 0))
    }

    fn duration(&self) -> Duration {
        Duration::ZERO
    }
}

/// Imitates a paused virtual machine: it freezes the leader and advances its wall clock by five
/// minutes meanwhile.
#[derive(Debug, Default)]
pub(super) struct PausedMachine {
    node: Option<usize>,
}

impl Nemesis for PausedMachine {
    fn inject(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let leader = cluster.wait_for_leader()?;
        cluster.freeze(leader)?;
        cluster.set_clock_unverified(leader, 300)?;
        self.node = Some(leader);
        Ok(InjectedFault::new(
            [leader],
            format!("{} is frozen", node_name(leader)),
        ))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        cluster.thaw(node)?;
        // Let the node run with the advanced clock before resetting it.
        cluster.set_clock(node, 300)?;
        thread::sleep(Duration::from_secs(2));
        cluster.set_clock(node, 0)
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(6)
    }
}
