//! The nemeses, which inject faults. [`NEMESIS_KINDS`] lists all of them.
//!
//! A nemesis must verify that its fault took effect, for example by counting dropped packets, and
//! return an error otherwise. Without that check, a run could pass although nothing had failed.

mod bit_flips;
mod churn;
mod clocks;
mod disk_space;
mod disks;
mod files;
mod freezes;
mod groups;
mod impairment;
mod kills;
mod kinds;
mod lasting;
mod links;
mod members;
mod packet_loss;
mod partitions;
mod recovery;
mod restarts;
mod schedule;
mod schedule_steps;
mod snapshots;

use std::time::Duration;

use anyhow::Result;
use rand::rngs::StdRng;

pub use kinds::{NEMESIS_KINDS, NemesisKind};
pub(crate) use lasting::PACED_WRITERS;
pub use restarts::restart;
pub use schedule::Plan;

use crate::cluster::Cluster;

/// Injects one fault into a cluster and later heals it.
pub trait Nemesis {
    /// Injects the fault, and returns once its effect has been observed.
    ///
    /// # Errors
    ///
    /// Fails if the fault had no effect, or not the intended one.
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault>;

    /// Heals the fault. The runner waits for all nodes to be ready afterward, so this needs to wait
    /// only for the sake of its own checks.
    ///
    /// # Errors
    ///
    /// Fails if the fault cannot be healed, or if the cluster did not react to it as expected.
    fn heal(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<()>;

    /// How long the runner waits between injecting and healing. If another fault is nested in this
    /// one, the inner fault's duration applies instead. A lasting kind has a fixed duration.
    fn duration(&self) -> Duration {
        Duration::from_secs(4)
    }
}

/// A nemesis that injects and heals its fault in a single call. It implements [`Nemesis`] with a
/// duration of zero.
pub trait OneShotNemesis {
    /// Injects the fault, heals it, and returns what was observed.
    ///
    /// # Errors
    ///
    /// Fails if the fault had no effect, or not the intended one.
    fn run(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault>;
}

impl<I: OneShotNemesis> Nemesis for I {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        self.run(cluster, random)
    }

    fn heal(&mut self, _: &mut Cluster, _: &mut StdRng) -> Result<()> {
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::ZERO
    }
}

/// What a nemesis reports about the fault that it has injected.
#[derive(Clone, Debug)]
pub struct InjectedFault {
    /// The nodes that the fault affects.
    pub nodes: Vec<usize>,
    /// A description of the observed effect, for the log and the result.
    pub observation: String,
}

impl InjectedFault {
    pub fn new(nodes: impl Into<Vec<usize>>, observation: impl Into<String>) -> Self {
        Self {
            nodes: nodes.into(),
            observation: observation.into(),
        }
    }
}
