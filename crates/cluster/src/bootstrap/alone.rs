//! Finds a node that serves as a cluster of its own, although its configuration lists other nodes.
//!
//! That happens if it was first started without them, because only a node without a log reads those
//! settings. Its jobs then have no second copy, and workers of the other nodes do not see them.

use trellis_api::assessment::{Warning, WarningKind};
use trellis_types::manual_link;

use crate::ClusterContext;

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
            manual_link("docs/runbooks/TrellisWarning.md#members_awaited")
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
