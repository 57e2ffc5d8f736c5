//! Nemeses that delay or reset peer connections through the proxies.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use rand::{RngExt, rngs::StdRng};

use super::{InjectedFault, Nemesis, OneShotNemesis};
use crate::cluster::{Cluster, LinkSettings};

/// Returns each unordered pair of members, across all groups.
fn node_pairs(cluster: &Cluster) -> Vec<(usize, usize)> {
    let members = cluster.all_members();
    let all = members
        .iter()
        .flat_map(|one| members.iter().map(|other| (*one, *other)));
    all.filter(|(one, other)| one < other).collect()
}

/// Adds delay and jitter to all links between nodes.
#[derive(Debug)]
pub(super) struct LinkDelay;

impl Nemesis for LinkDelay {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let delay = Duration::from_millis(random.random_range(50..=200));
        let jitter = Duration::from_millis(random.random_range(0..=300));
        let settings = LinkSettings {
            delay,
            jitter,
            bytes_per_second: None,
        };
        let pairs = node_pairs(cluster);
        let links = cluster.links()?;
        let bytes = || pairs.iter().map(|(a, b)| links.bytes(*a, *b)).sum::<u64>();
        let bytes_before = bytes();
        for (one, other) in &pairs {
            links.set(*one, *other, settings);
        }
        // Wait for traffic on the links, which shows that the nodes really use the delaying
        // proxies.
        let deadline = Instant::now() + Duration::from_secs(5);
        while bytes() == bytes_before {
            if Instant::now() > deadline {
                bail!("no traffic crossed the slow links");
            }
            thread::sleep(Duration::from_millis(20));
        }
        let observation = format!("all links: {delay:?} of delay and up to {jitter:?} of jitter");
        Ok(InjectedFault::new(cluster.members(), observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let pairs = node_pairs(cluster);
        let links = cluster.links()?;
        for (one, other) in pairs {
            links.set(one, other, LinkSettings::default());
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(8)
    }
}

/// Resets all connections of a random link, eight times in a row.
#[derive(Debug)]
pub(super) struct LinkResets;

impl OneShotNemesis for LinkResets {
    fn run(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let pairs = node_pairs(cluster);
        let links = cluster.links()?;
        let mut streams_reset = 0;
        for _ in 0..8 {
            let (one, other) = pairs[random.random_range(0..pairs.len())];
            streams_reset += links.reset_streams(one, other);
            thread::sleep(Duration::from_millis(random.random_range(50..600)));
        }
        if streams_reset == 0 {
            bail!("there was no connection to reset");
        }
        Ok(InjectedFault::new(
            cluster.members(),
            format!("{streams_reset} connections reset"),
        ))
    }
}
