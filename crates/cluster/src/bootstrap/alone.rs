//! Finds a node that serves as a cluster of its own, although its configuration lists other nodes.
//!
//! That happens if it was first started without them, because only a node without a log reads those
//! settings. Its jobs then have no second copy, and workers of the other nodes do not see them.
//!
//! Such a node keeps asking the listed nodes for their clusters, and refuses puts while one of them
//! outranks its own. It never joins that cluster by itself, because even without jobs it can hold
//! tokens, schedules and issued IDs. See ADR 0055.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::sleep;
use tracing::{info, warn};
use trellis_api::assessment::{Warning, WarningKind};
use trellis_types::{NodeId, manual_link};

use super::ancestry::Ancestry;
use crate::{
    ClusterContext, IdentityChange, convert, peer_client::anonymous_hello, startup::missing,
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Decides which of several clusters accepts puts: the greatest. The fields are in order of
/// importance.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    has_several_members: bool,
    /// `None` for a node that has not started Raft yet, which ranks below any number.
    total_jobs: Option<u64>,
    name: Reverse<String>,
    node: NodeId,
}

/// The number of jobs ever put into this node's cluster.
pub(crate) fn total_jobs(context: &ClusterContext) -> Option<u64> {
    let consensus = context.consensus.get()?;
    Some(consensus.with_machine(|machine| machine.server().total_jobs))
}

/// Runs before the node accepts its first client. Without a list of other nodes, it records that
/// fact. With one, it decides whether to refuse puts.
pub(crate) async fn check_at_start(context: &ClusterContext) {
    if !context.bootstrap.is_alone() {
        compare_with_listed(context).await;
    } else if !context.identity.get().has_run_without_peers
        && let Err(error) = context
            .update_identity(IdentityChange::RanWithoutPeers)
            .await
    {
        warn!(%error, "cannot record that this node runs without peers");
    }
}

/// Repeats the comparison for as long as this node is alone, although it lists others.
pub(crate) async fn watch_listed_nodes(context: Arc<ClusterContext>) {
    while compare_with_listed(&context).await {
        sleep(PROBE_INTERVAL).await;
    }
}

/// Updates the warning and the refusal of puts. Returns whether this node is still alone, although
/// it lists others.
async fn compare_with_listed(context: &ClusterContext) -> bool {
    if context.bootstrap.is_alone() || !has_always_been_alone(context) {
        set_verdict(context, None, false);
        return false;
    }
    // This is read before the replies. If two busy nodes are level, both then refuse for a round,
    // instead of each finding itself ahead.
    let own = Rank {
        has_several_members: false,
        total_jobs: total_jobs(context),
        name: Reverse(context.name().to_owned()),
        node: context.id(),
    };
    let addresses = context.bootstrap.addresses();
    let calls = addresses.iter().map(|address| rank_at(context, address));
    let Some(best) = join_all(calls).await.into_iter().flatten().max() else {
        set_verdict(context, None, false);
        return true;
    };
    // A node that was already in this state before an upgrade may have producers that rely on it.
    let refuses_puts = best > own && context.identity.get().has_run_without_peers;
    let Reverse(name) = best.name;
    let mut cause = format!(
        "this node is a cluster of its own, and {name}, which its configuration lists, belongs to another"
    );
    if refuses_puts {
        cause.push_str("; this node refuses puts");
    }
    set_verdict(context, Some(cause), refuses_puts);
    true
}

/// Returns the rank of the cluster at `address`, if an unrelated one answers there.
async fn rank_at(context: &ClusterContext, address: &str) -> Option<Rank> {
    let reply = anonymous_hello(context, address).await.ok()?;
    let own = Ancestry::from_request(&context.hello_request(NodeId::default()))?;
    let other = Ancestry::from_reply(&reply)?;
    // A cluster with the same jobs is a matter for `siblings` and `replacement`.
    if !reply.has_log || own.cluster == other.cluster || own.conflicts_with(&other) {
        return None;
    }
    let total_jobs = reply.total_jobs;
    let response = convert::decode_hello(reply);
    Some(Rank {
        has_several_members: response.membership.members.len() > 1,
        total_jobs,
        name: Reverse(response.name),
        node: response.from,
    })
}

fn set_verdict(context: &ClusterContext, cause: Option<String>, refuses_puts: bool) {
    let before = std::mem::replace(&mut *context.separate_cluster.lock(), cause.clone());
    if before == cause {
        return;
    }
    if let Some(data_plane) = context.data_plane.get() {
        data_plane.set_outranked(refuses_puts);
    }
    match separate_clusters_warning(context) {
        Some(warning) => warn!("{}; {}", warning.cause, warning.next_step),
        None => info!("no listed node answers for another cluster any more"),
    }
}

/// Returns a warning while a listed node answers for another cluster, or another one calls.
pub(crate) fn separate_clusters_warning(context: &ClusterContext) -> Option<Warning> {
    let listed = context.separate_cluster.lock().clone();
    let cause = listed.or_else(|| missing::warning_cause(context))?;
    Some(Warning::new(
        WarningKind::SeparateClusters,
        cause,
        format!(
            "keep one cluster, and move the other nodes and their jobs to it; if they are meant to be separate, \
             correct initial_members and join, or remove the obsolete member ({})",
            manual_link("docs/runbooks/alerts.md#separate_clusters")
        ),
    ))
}

pub(crate) fn warning(context: &ClusterContext) -> Option<Warning> {
    let seeds = context.bootstrap.initial_members.iter();
    let names = seeds.map(|seed| seed.name.as_str());
    let others = names.filter(|name| *name != context.name());
    let join = context.bootstrap.join.iter().map(String::as_str);
    let listed: Vec<_> = others.chain(join).collect();
    if listed.is_empty() || !has_always_been_alone(context) {
        return None;
    }
    Some(Warning::new(
        WarningKind::MembersAwaited,
        format!(
            "this node has always been alone, so its jobs have no second copy, although its configuration lists {}",
            listed.join(", ")
        ),
        format!(
            "if the other nodes wait, add them; if they have data, save a backup of this node, move its data \
             directory aside, start it with `join`, and import the backup ({})",
            manual_link("docs/runbooks/alerts.md#members_awaited")
        ),
    ))
}

/// A cluster that was scaled to one remembers the incarnations of its former members.
fn has_always_been_alone(context: &ClusterContext) -> bool {
    let own = context.id();
    let is_only_member = context.membership().members.keys().eq([&own]);
    is_only_member
        && context.consensus.get().is_some_and(|consensus| {
            consensus.with_machine(|machine| machine.incarnations().all(|found| found.node == own))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_outrank_jobs_and_jobs_outrank_the_first_name() {
        let rank = |has_several_members, total_jobs, name: &str| Rank {
            has_several_members,
            total_jobs,
            name: Reverse(name.to_owned()),
            node: NodeId(1),
        };
        let ascending = [
            rank(false, None, "a"),
            rank(false, Some(0), "b"),
            rank(false, Some(0), "a"),
            rank(false, Some(9), "c"),
            rank(true, None, "d"),
        ];
        assert!(ascending.is_sorted());
    }
}
