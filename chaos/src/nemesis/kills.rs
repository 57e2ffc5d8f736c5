//! Nemeses that kill nodes with SIGKILL.

use std::{thread, time::Duration};

use anyhow::Result;
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

use super::{InjectedFault, Nemesis, OneShotNemesis};
use crate::cluster::{Cluster, node_name};

/// Kills the leader or a follower, and restarts it when the fault is healed.
#[derive(Debug)]
pub(super) struct Kill {
    targets_leader: bool,
    victim: Option<usize>,
}

impl Kill {
    pub(super) fn leader() -> Self {
        Self {
            targets_leader: true,
            victim: None,
        }
    }

    pub(super) fn follower() -> Self {
        Self {
            targets_leader: false,
            victim: None,
        }
    }
}

impl Nemesis for Kill {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let victim = if self.targets_leader {
            cluster.leader_or_any(random)?
        } else {
            cluster.random_follower(random)?
        };
        cluster.kill(victim)?;
        self.victim = Some(victim);
        Ok(InjectedFault::new(
            [victim],
            format!("{} was killed", node_name(victim)),
        ))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        self.victim
            .take()
            .map_or(Ok(()), |node| cluster.start(node))
    }
}

/// Kills and immediately restarts the leader five times, without waiting for the cluster to
/// recover. If there is no leader, it kills a random node.
#[derive(Debug, Default)]
pub(super) struct RepeatedLeaderKill {
    victims: Vec<usize>,
}

impl OneShotNemesis for RepeatedLeaderKill {
    fn run(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        for _ in 0..5 {
            let victim = cluster.leader_or_any(random)?;
            cluster.kill(victim)?;
            cluster.start(victim)?;
            self.victims.push(victim);
            thread::sleep(Duration::from_millis(random.random_range(200..1_200)));
        }
        let names: Vec<_> = self.victims.iter().map(|node| node_name(*node)).collect();
        let observation = format!("{} were killed in turn", names.join(", "));
        let mut nodes = self.victims.clone();
        nodes.sort_unstable();
        nodes.dedup();
        Ok(InjectedFault::new(nodes, observation))
    }
}

/// Kills and restarts a follower, and then kills the leader while the follower is catching up.
#[derive(Debug)]
pub(super) struct KillFollowerThenLeader;

impl OneShotNemesis for KillFollowerThenLeader {
    fn run(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let follower = cluster.random_follower(random)?;
        cluster.kill(follower)?;
        // Let the follower fall behind.
        thread::sleep(Duration::from_secs(3));
        let leader = cluster.wait_for_leader()?;
        cluster.start(follower)?;
        thread::sleep(Duration::from_millis(random.random_range(50..800)));
        cluster.kill(leader)?;
        thread::sleep(Duration::from_secs(2));
        cluster.start(leader)?;
        let observation = format!(
            "{} was killed and restarted, and {} was killed",
            node_name(follower),
            node_name(leader)
        );
        Ok(InjectedFault::new([follower, leader], observation))
    }
}

/// Kills `count` random nodes at once, and restarts them one by one in random order.
#[derive(Debug)]
pub(super) struct KillSeveral {
    count: usize,
    victims: Vec<usize>,
}

impl KillSeveral {
    pub(super) fn new(count: usize) -> Self {
        Self {
            count,
            victims: Vec::new(),
        }
    }
}

impl Nemesis for KillSeveral {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let mut victims = cluster.running_members();
        victims.shuffle(random);
        victims.truncate(self.count);
        for victim in &victims {
            cluster.kill(*victim)?;
        }
        self.victims.clone_from(&victims);
        victims.sort_unstable();
        let observation = format!("{} nodes were killed", victims.len());
        Ok(InjectedFault::new(victims, observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<()> {
        self.victims.shuffle(random);
        for victim in std::mem::take(&mut self.victims) {
            cluster.start(victim)?;
            thread::sleep(Duration::from_millis(random.random_range(0..800)));
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        // With two of three nodes down, give the third enough time to report errors to its clients.
        Duration::from_secs(if self.count == 2 { 7 } else { 1 })
    }
}
