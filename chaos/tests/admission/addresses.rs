//! Steps in which members cannot be found at the addresses that their peers know.

use std::{fs, net::Ipv4Addr};

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use trellis_chaos::{
    Cluster, InjectedFault, NemesisKind, OneShotNemesis, READY_TIMEOUT, host, node_name,
    peer_address, wait_until,
};
use trellis_testkit::network::{Filter, Hook, PEER_PORT};

pub(crate) const ABSENT_NAMES: NemesisKind = NemesisKind::new(
    "absent-names",
    65,
    "no name resolves during an election, or when all nodes restart at new addresses",
    || Box::new(AbsentNames),
);

pub(crate) const NEVER_MET: NemesisKind = NemesisKind::new(
    "never-met",
    22,
    "a node moves, and its only running peer has never reached it",
    || Box::new(NeverMet),
);

struct AbsentNames;

impl OneShotNemesis for AbsentNames {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let members = cluster.members().to_vec();
        remove_names(cluster)?;
        let leader = cluster.wait_for_leader()?;
        cluster.kill(leader)?;
        cluster.wait_for_new_leader(leader)?;

        for node in cluster.running_members() {
            cluster.kill(node)?;
        }
        for node in &members {
            cluster.move_peer_address(*node)?;
        }
        remove_names(cluster)?;
        for node in &members {
            cluster.start(*node)?;
        }
        for node in &members {
            wait_until(READY_TIMEOUT, "the node has found no peer", || {
                let status = cluster.status(*node)?;
                let reason = status["waits_for"].as_str().unwrap_or_default();
                ensure!(reason.contains("no majority has responded"), "{status}");
                Ok(())
            })?;
        }
        cluster.publish_host_names()?;
        Ok(InjectedFault::new(members, "no node could find another"))
    }
}

fn remove_names(cluster: &Cluster) -> Result<()> {
    for node in cluster.members() {
        cluster.network()?.set_host_names(host(*node), &[])?;
    }
    Ok(())
}

/// One follower is replaced while it is cut off from the other, so it knows that node only from the
/// leader. The leader then dies, and the other follower moves. The two must form a majority.
struct NeverMet;

impl OneShotNemesis for NeverMet {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let leader = cluster.wait_for_leader()?;
        let replaced = (leader + 1) % 3;
        let moved = (leader + 2) % 3;

        cluster.kill(replaced)?;
        fs::remove_dir_all(cluster.data_dir(replaced))?;
        let drop_rule = |ip: Ipv4Addr| -> Vec<String> {
            let rule = format!("-s {ip} -j DROP");
            rule.split(' ').map(str::to_owned).collect()
        };
        let rules: Vec<_> = cluster.peer_ips(moved).into_iter().map(drop_rule).collect();
        let network = cluster.network()?;
        let filter = Filter::install(network, host(replaced), Hook::Input, "apart", &rules)?;
        cluster.start(replaced)?;
        cluster.wait_until_ready(READY_TIMEOUT)?;
        let dropped = filter.matched_packets(cluster.network()?)?;
        ensure!(dropped > 0, "the followers were not cut off");

        cluster.kill(moved)?;
        cluster.kill(leader)?;
        filter.remove(cluster.network()?)?;
        change_peer_port(cluster, moved)?;
        cluster.start(moved)?;
        wait_until(READY_TIMEOUT, "both followers are ready", || {
            for node in [replaced, moved] {
                ensure!(cluster.is_ready(node), "{:?}", cluster.status(node));
            }
            Ok(())
        })?;
        cluster.start(leader)?;
        let observation = format!("{} admitted {}", node_name(replaced), node_name(moved));
        Ok(InjectedFault::new([leader, replaced, moved], observation))
    }
}

/// Changes the address that the node advertises. After a change of only its IP address, the others
/// would still find it by its name.
fn change_peer_port(cluster: &mut Cluster, node: usize) -> Result<()> {
    let port = PEER_PORT + 10;
    let launch = &mut cluster.node(node).launch;
    launch.peers.set_port(port);
    let mut entries = launch.initial_members.iter_mut();
    let entry = entries
        .find(|entry| entry.ends_with(&peer_address(node)))
        .context("the node is no initial member")?;
    *entry = entry.replace(&format!(":{PEER_PORT}"), &format!(":{port}"));
    Ok(())
}
