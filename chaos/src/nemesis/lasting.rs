//! Nemeses that leave a node running, but slow for as long as the fault lasts.

use std::{thread, time::Duration};

use anyhow::{Result, bail, ensure};
use rand::rngs::StdRng;
use trellis_testkit::recording::{PACED_BODY_BYTES, PACED_PUTS_PER_SECOND};

use super::{
    InjectedFault, Nemesis,
    impairment::{Impairment, Packets},
};
use crate::cluster::{Cluster, node_name, wait_until};

/// The number of paced writers that run during a lasting fault.
pub(crate) const PACED_WRITERS: u32 = 30;

/// How long a fault may take to show its effect.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The cause of a node's slowness. Link faults affect only peer connections, in both directions.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    /// Each sync takes 300 ms.
    Disk,
    /// The link carries half of what the paced writers offer.
    NarrowLink,
    /// The link drops a quarter of the packets.
    LossyLink,
    /// The link drops the packets above 1,400 bytes, as after a mismatch of MTUs.
    LargePackets,
    /// The process runs for only 0.1 s of each second.
    Pauses,
    /// Each sync of every node takes 400 ms, and the node is killed.
    AllDisks,
}

/// Slows down the leader or a follower.
#[derive(Debug)]
pub(super) struct Slowness {
    cause: Cause,
    targets_leader: bool,
    impairments: Vec<Impairment>,
    killed: Option<usize>,
}

impl Slowness {
    pub(super) fn leader(cause: Cause) -> Box<dyn Nemesis> {
        Self::boxed(cause, true)
    }

    pub(super) fn follower(cause: Cause) -> Box<dyn Nemesis> {
        Self::boxed(cause, false)
    }

    fn boxed(cause: Cause, targets_leader: bool) -> Box<dyn Nemesis> {
        Box::new(Self {
            cause,
            targets_leader,
            impairments: Vec::new(),
            killed: None,
        })
    }

    /// Waits until `impairment` takes effect, and returns a description of the effect. Stores the
    /// impairment so that it can be repaired later.
    fn verify(&mut self, cluster: &Cluster, impairment: Impairment) -> Result<String> {
        let observation = wait_until(EFFECT_TIMEOUT, "the fault takes effect", || {
            let (count, label) = impairment.effects(cluster)?;
            ensure!(count > 0, "0 {label}");
            Ok(format!("{count} {label} so far"))
        });
        self.impairments.push(impairment);
        observation
    }

    fn slow_all_disks_and_kill(
        &mut self,
        cluster: &mut Cluster,
        node: usize,
    ) -> Result<InjectedFault> {
        let members = cluster.members().to_vec();
        for member in &members {
            self.verify(cluster, Impairment::delay_syncs(cluster, *member, 400)?)?;
        }
        thread::sleep(Duration::from_secs(2));
        if cluster.wait_for_leader()? != node {
            bail!("the slow disks alone have deposed {}", node_name(node));
        }
        cluster.kill(node)?;
        self.killed = Some(node);
        let observation = format!("all syncs are delayed, and {} was killed", node_name(node));
        Ok(InjectedFault::new(members, observation))
    }
}

impl Nemesis for Slowness {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = if self.targets_leader {
            cluster.wait_for_leader()?
        } else {
            cluster.random_follower(random)?
        };
        let offered = PACED_WRITERS * PACED_PUTS_PER_SECOND * PACED_BODY_BYTES;
        let impairment = match self.cause {
            Cause::Disk => Impairment::delay_syncs(cluster, node, 300),
            Cause::NarrowLink => Impairment::limit_link(cluster, node, offered / 2),
            Cause::LossyLink => Impairment::drop_packets(cluster, node, Packets::Quarter),
            Cause::LargePackets => Impairment::drop_packets(cluster, node, Packets::Large),
            Cause::Pauses => Impairment::keep_pausing(cluster, node, 900),
            Cause::AllDisks => return self.slow_all_disks_and_kill(cluster, node),
        }?;
        let effect = self.verify(cluster, impairment)?;
        Ok(InjectedFault::new(
            [node],
            format!("{}: {effect}", node_name(node)),
        ))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        for impairment in self.impairments.drain(..) {
            impairment.repair(cluster)?;
        }
        self.killed
            .take()
            .map_or(Ok(()), |node| cluster.start(node))
    }
}
