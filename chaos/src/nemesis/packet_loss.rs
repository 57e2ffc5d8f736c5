//! The nemesis that drops packets at random.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::{RngExt, rngs::StdRng};
use trellis_testkit::network::{Filter, Hook};

use super::{InjectedFault, Nemesis};
use crate::cluster::{Cluster, host, wait_until};

/// Drops 5 to 30% of the TCP packets that arrive at each member of the current group, except those
/// for the admin port.
#[derive(Debug, Default)]
pub(super) struct PacketLoss {
    filters: Vec<Filter>,
}

impl Nemesis for PacketLoss {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let percent = random.random_range(5..=30);
        let probability = format!("0.{percent:02}");
        let rule = [
            "!",
            "-i",
            "lo",
            "-p",
            "tcp",
            "!",
            "--dport",
            "11302",
            "-m",
            "statistic",
            "--mode",
            "random",
            "--probability",
            &probability,
            "-j",
            "DROP",
        ];
        let rule: Vec<_> = rule.map(str::to_owned).into();
        let members = cluster.members().to_vec();
        for node in &members {
            let rules = [rule.clone()];
            let filter =
                Filter::install(cluster.network()?, host(*node), Hook::Input, "loss", &rules)?;
            self.filters.push(filter);
        }
        let dropped = wait_until(Duration::from_secs(5), "packets are lost", || {
            let mut dropped = 0;
            for filter in &self.filters {
                dropped += filter.matched_packets(cluster.network()?)?;
            }
            if dropped < 20 {
                bail!("only {dropped} packets were dropped");
            }
            Ok(dropped)
        })?;
        let observation = format!("{percent} %: {dropped} packets lost so far");
        Ok(InjectedFault::new(members, observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        for filter in self.filters.drain(..) {
            filter.remove(cluster.network()?)?;
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(6)
    }
}
