//! A machine that can reach the ports of a cluster, but that no operator has admitted.

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use serde_json::Value;
use trellis_chaos::{
    Cluster, InjectedFault, NemesisKind, OneShotNemesis, READY_TIMEOUT, host, peer_address,
    wait_until,
};

use crate::{current_binary, machine::Machine};

/// The checker excuses nothing during this step.
pub(crate) const STRANGER: NemesisKind = NemesisKind {
    harmless: true,
    ..NemesisKind::new("stranger", 46, "a stranger tries to join", || {
        Box::new(Stranger)
    })
};

/// Hosts from this one on are not used by the chaos cluster.
const FIRST_HOST: u8 = 220;

/// Waits until a node with `join` reports that it was refused, and which command admits it.
pub(crate) fn wait_for_refusal(mut status: impl FnMut() -> Result<Value>) -> Result<()> {
    wait_until(READY_TIMEOUT, "the node waits for `member add`", || {
        let status = status()?;
        let reason = status["waits_for"].as_str().unwrap_or_default();
        ensure!(
            status["stage"] == "forming" && reason.contains("member add"),
            "{status}"
        );
        Ok(())
    })
}

/// Fails unless each member of the current group lists exactly as many members as the test has.
pub(crate) fn check_member_count(cluster: &Cluster) -> Result<()> {
    for member in cluster.members() {
        let status = cluster.status(*member)?;
        let listed = status["members"].as_array().context("no members")?;
        ensure!(listed.len() == cluster.members().len(), "{status}");
    }
    Ok(())
}

/// Asks every member to let it join, and tries to add itself and to get a backup.
struct Stranger;

impl OneShotNemesis for Stranger {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let network = cluster.network()?;
        // The host of an earlier stranger still exists.
        let own_host = (FIRST_HOST..FIRST_HOST + 10)
            .find(|host| network.run(*host, &["true"]).is_err())
            .context("no host is free")?;
        let mut stranger = Machine::new(network, own_host, &current_binary())?;
        let mut names = Vec::new();
        for member in cluster.members() {
            let address = peer_address(*member);
            let (name, _) = address.split_once(':').context("no port")?;
            names.push((name.to_owned(), network.address(host(*member))));
        }
        network.set_host_names(own_host, &names)?;
        let seeds: Vec<_> = cluster
            .members()
            .iter()
            .copied()
            .map(peer_address)
            .collect();
        stranger.node.launch.flags = vec![format!("--join={}", seeds.join(","))];
        stranger.node.start()?;
        wait_for_refusal(|| stranger.get("/v1/status"))?;

        let admin = cluster.admin_address(cluster.members()[0]);
        let own_address = stranger.peer_address();
        stranger.run_refused(&format!("member add {own_address} --addr {admin}"), "token")?;
        let save = "backup save jobs.trellis --own-group";
        stranger.run_refused(&format!("{save} --addr {admin}"), "token")?;
        // A node that had joined would have a copy of the jobs by now.
        stranger.run_refused(&format!("{save} --stale"), "")?;
        ensure!(!stranger.path("jobs.trellis").exists(), "it has a backup");
        let status = stranger.get("/v1/status")?;
        ensure!(status["stage"] == "forming", "{status}");
        check_member_count(cluster)?;
        let observation = format!("{own_address} was refused");
        Ok(InjectedFault::new(Vec::new(), observation))
    }
}
