//! Steps that add members.

use anyhow::{Context as _, Result};
use rand::rngs::StdRng;
use trellis_chaos::{
    Cluster, InjectedFault, NemesisKind, OneShotNemesis, READY_TIMEOUT, node_name,
};

use crate::strangers::{check_member_count, wait_for_refusal};

pub(crate) const MEMBER_ADD: NemesisKind = NemesisKind::new(
    "unlisted-node",
    40,
    "a node at an unlisted address joins only after `member add`",
    || Box::new(UnlistedNode),
);

/// This needs a setup with `five_nodes` and `single_founder`.
pub(crate) const ONE_TO_FIVE: NemesisKind = NemesisKind::new(
    "one-to-five",
    40,
    "numbered nodes join a single one, two at a time",
    || Box::new(OneToFive),
);

struct UnlistedNode;

impl OneShotNemesis for UnlistedNode {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.free_host().context("no host is free")?;
        cluster.configure_to_join(node);
        cluster.start(node)?;
        wait_for_refusal(|| cluster.status(node))?;
        check_member_count(cluster)?;
        cluster.invite(node)?;
        cluster.set_member(node, true);
        let observation = format!("{} waited for `member add`", node_name(node));
        Ok(InjectedFault::new([node], observation))
    }
}

struct OneToFive;

impl OneShotNemesis for OneToFive {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        for pair in [[1, 2], [3, 4]] {
            for node in pair {
                cluster.start(node)?;
                cluster.set_member(node, true);
            }
            cluster.wait_until_ready(READY_TIMEOUT)?;
        }
        Ok(InjectedFault::new([1, 2, 3, 4], "four nodes joined"))
    }
}
