//! Decides whether a node may give up its data in a rebuild.
//!
//! An acknowledged job is on a majority of the voters, so only a majority without this node is sure
//! to have every job. A voter that does not respond proves nothing: it may have been rebuilt too.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use trellis_consensus::Member;
use trellis_node::cluster::{RebuildSource, verify_rebuild_source};
use trellis_rpc::{ClusterId, Network};
use trellis_store::{Quarantine, has_no_entries, is_only_voter, other_voters, read_identity};
use trellis_types::{NodeId, manual_link};

use crate::recovery::advice::{forced_rebuild, newer_jobs};

/// What is known about the node that is to be rebuilt. A damaged log hides both IDs.
#[derive(Clone, Copy)]
struct LocalNode {
    node: Option<NodeId>,
    cluster: Option<ClusterId>,
    is_quarantined: bool,
}

/// Returns the refusal if the files in `dir` show that the node has the only copy of some jobs.
pub(crate) fn reject_only_copy(dir: &Path) -> Result<(), String> {
    if is_only_voter(dir) {
        return Err(format!(
            "this node is the only voter of its cluster and has the only copy of its jobs. After a restore or a \
             recovery, start this node and rebuild the others. If it is damaged, use --salvage. If another machine was \
             also restored or recovered and you keep that one, stop this node and run `{}`; that gives up only the \
             changes that the other machine lacks",
            forced_rebuild(dir)
        ));
    }
    if Quarantine::is_ahead(dir) {
        return Err(format!(
            "this node has the only copy of jobs that the cluster has lost ({}); to continue without them, run `{}`",
            manual_link("docs/operations/troubleshooting.md#a-node-is-quarantined"),
            forced_rebuild(dir)
        ));
    }
    Ok(())
}

/// Has the other voters of the node in `dir`, and its `configured` peers, verify their data.
/// Returns a note for the operator, or the refusal. See [`verify_rebuild_source`] for `waited`.
pub(crate) async fn verify_other_copies(
    dir: &Path,
    configured: Vec<Member>,
    network: Arc<dyn Network>,
    waited: Duration,
) -> Result<String, String> {
    let owned_dir = dir.to_owned();
    let inspected = tokio::task::spawn_blocking(move || inspect(&owned_dir)).await;
    let Some((local, mut addresses)) = inspected.map_err(|error| error.to_string())? else {
        return Ok("this node had no jobs".to_owned());
    };
    // Without either fact, nothing shows that the configured peers share this node's data.
    if local.cluster.is_some() || !addresses.is_empty() {
        addresses.extend(configured.into_iter().map(|member| member.address));
    }
    addresses.sort();
    addresses.dedup();
    let verdict = if addresses.is_empty() {
        Err("cannot tell which nodes have a copy, because the file `members` is unreadable or lists none".to_owned())
    } else {
        decide(
            local,
            &verify_rebuild_source(network, addresses, waited).await,
        )
    };
    verdict.map_err(|reason| {
        format!(
            "{reason}. This node may have the only copy of some jobs. Start the other nodes, or the one that you \
             restored or recovered, and try again when they are ready. With peer TLS or new addresses, --data-dir needs \
             --config FILE. If they are damaged, salvage them ({}); if they are lost, use `trellis recover`. If the \
             cluster that you keep needs none of this node's jobs, stop this node and run `{}`",
            manual_link("docs/operations/troubleshooting.md#damaged-data"),
            forced_rebuild(dir)
        )
    })
}

/// Returns the node in `dir` and the addresses of its other voters, or `None` if it has no data.
fn inspect(dir: &Path) -> Option<(LocalNode, Vec<String>)> {
    let addresses = other_voters(dir);
    if addresses.is_empty() && has_no_entries(dir) {
        return None;
    }
    let identity = read_identity(dir);
    let local = LocalNode {
        node: identity.as_ref().map(|identity| identity.node),
        cluster: identity.and_then(|identity| identity.cluster),
        is_quarantined: matches!(Quarantine::read(dir), Ok(Some(_))),
    };
    Some((local, addresses))
}

/// Permits the rebuild if intact voters form a majority of this node's cluster, or of one that has
/// replaced it. Both results describe every response.
fn decide(local: LocalNode, responses: &[Result<RebuildSource, String>]) -> Result<String, String> {
    let is_related = |cluster: Option<ClusterId>| {
        // It is enough that one node of a cluster reports which one that cluster has replaced.
        let has_replaced = |source: &RebuildSource| {
            source.cluster == cluster
                && local
                    .cluster
                    .is_some_and(|own| source.ancestors.contains(&own))
        };
        local.cluster.is_none()
            || cluster == local.cluster
            || responses.iter().flatten().any(has_replaced)
    };
    let mut findings = Vec::new();
    let mut voters = Vec::new();
    for response in responses {
        match response {
            Err(reason) => findings.push(reason.clone()),
            Ok(source) if Some(source.node) == local.node => {}
            Ok(source) if !source.membership.is_voter(source.node) => {
                findings.push(format!("{} is not a voter", source.name))
            }
            Ok(source) if !is_related(source.cluster) => {
                findings.push(format!("{} belongs to another cluster", source.name))
            }
            Ok(source) => {
                findings.push(describe(source));
                voters.push(source);
            }
        }
    }
    let findings = findings.join("; ");
    // A quarantined node is of no use as it is. One intact voter can refill it, if the damaged
    // voters that still run complete the majority.
    let counted: BTreeSet<NodeId> = voters
        .iter()
        .filter(|voter| voter.problem.is_none() || local.is_quarantined)
        .map(|voter| voter.node)
        .collect();
    voters.retain(|voter| voter.problem.is_none());
    if voters.is_empty() {
        Err(format!("found no intact node to copy from ({findings})"))
    } else if voters
        .iter()
        .any(|voter| voter.membership.is_majority(&counted))
    {
        let may_be_replacement = |voter: &&RebuildSource| {
            voter.cluster != local.cluster
                && (local.cluster.is_some() || !voter.ancestors.is_empty())
        };
        if voters.iter().any(may_be_replacement) {
            return Ok(format!(
                "{findings}; that cluster was restored or recovered, so {}",
                newer_jobs()
            ));
        }
        Ok(findings)
    } else {
        Err(format!(
            "the intact voters are no majority without this node ({findings})"
        ))
    }
}

fn describe(voter: &RebuildSource) -> String {
    let name = &voter.name;
    match &voter.problem {
        Some(problem) => format!("{name}: {problem}"),
        None => format!("verified the data of {name}"),
    }
}

#[cfg(test)]
mod tests {
    use trellis_consensus::Membership;

    use super::*;

    const LOCAL: LocalNode = LocalNode {
        node: Some(NodeId(1)),
        cluster: Some(ClusterId(7)),
        is_quarantined: false,
    };

    fn intact(node: u64, cluster: u128, voters: &[u64]) -> RebuildSource {
        RebuildSource {
            name: format!("n{node}"),
            node: NodeId(node),
            cluster: Some(ClusterId(cluster)),
            membership: Membership {
                voters: vec![voters.iter().copied().map(NodeId).collect()],
                ..Membership::default()
            },
            ..RebuildSource::default()
        }
    }

    #[test]
    fn a_rebuild_needs_a_majority_without_its_node() {
        let voter = |node| Ok(intact(node, 7, &[1, 2, 3]));
        assert!(decide(LOCAL, &[voter(2), voter(3)]).is_ok());
        for third in [Err("stopped".to_owned()), voter(1), voter(2), voter(4)] {
            assert!(decide(LOCAL, &[voter(2), third]).is_err());
        }
    }

    #[test]
    fn a_damaged_voter_is_named_and_counts_only_for_a_quarantined_node() {
        let damaged = RebuildSource {
            problem: Some("a bad block".to_owned()),
            ..intact(3, 7, &[1, 2, 3])
        };
        let responses = [Ok(intact(2, 7, &[1, 2, 3])), Ok(damaged)];
        assert!(decide(LOCAL, &responses).unwrap_err().contains("n3: a bad"));
        let quarantined = LocalNode {
            is_quarantined: true,
            ..LOCAL
        };
        assert!(
            decide(quarantined, &responses)
                .unwrap()
                .contains("n3: a bad")
        );
    }

    #[test]
    fn a_rebuild_beside_a_replacement_warns_of_newer_jobs() {
        for (cluster, warns) in [(Some(7), true), (None, true), (Some(8), false)] {
            let local = LocalNode {
                cluster: cluster.map(ClusterId),
                ..LOCAL
            };
            let restored = RebuildSource {
                ancestors: vec![ClusterId(7)],
                ..intact(2, 8, &[2])
            };
            let note = decide(local, &[Ok(restored)]).unwrap();
            assert_eq!(note.contains("newer jobs"), warns, "{note}");
        }
    }

    #[test]
    fn another_cluster_counts_only_if_it_has_replaced_this_one() {
        for (replaced, is_permitted) in [
            (vec![], false),
            (vec![6], false),
            (vec![7], true),
            (vec![7, 9], true),
        ] {
            let first = RebuildSource {
                ancestors: replaced.into_iter().map(ClusterId).collect(),
                ..intact(2, 8, &[2, 5])
            };
            let responses = [Ok(first), Ok(intact(5, 8, &[2, 5]))];
            assert_eq!(decide(LOCAL, &responses).is_ok(), is_permitted);
        }
    }
}
