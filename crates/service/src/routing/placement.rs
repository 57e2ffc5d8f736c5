//! Determines which group owns a queue, and which stores the tokens.

use http::StatusCode;
use trellis_api::Problem;
use trellis_types::{GroupId, TubeName};

use crate::local::LocalQueues;

/// The group that stores the replicated tokens.
pub(crate) const TOKEN_GROUP: GroupId = GroupId(0);

/// The owner of a queue, if that is not this group.
pub(crate) fn remote_owner(local: &LocalQueues, queue: &TubeName) -> Option<GroupId> {
    let (home, table) = local.routing()?;
    Some(table.owner(queue)).filter(|owner| *owner != home)
}

/// Checks that two queues are in the same group. Messages move between queues in a single command,
/// which cannot span groups.
pub fn check_same_group(
    local: &LocalQueues,
    queue: &TubeName,
    field: &str,
    other: &TubeName,
) -> Result<(), Problem> {
    let Some((_, table)) = local.routing() else {
        return Ok(());
    };
    let (queue_group, other_group) = (table.next_owner(queue), table.next_owner(other));
    if queue_group == other_group {
        return Ok(());
    }
    let detail = format!(
        "{queue} belongs to shard {queue_group} and {other} to shard {other_group}, but messages cannot move between shards: \
         delete the empty queue, assign its name to the other's shard (`trellis tubes place`), and create it again"
    );
    Err(Problem::contradiction(field, &detail))
}

/// For frontends that cannot forward: refuses a queue of another group, and names that group.
pub fn check_owner(local: &LocalQueues, queue: &TubeName) -> Result<(), String> {
    match remote_owner(local, queue) {
        Some(group) => Err(format!(
            "the queue {queue} belongs to shard {group}: connect to a node of that shard"
        )),
        None => Ok(()),
    }
}

/// Returns whether a local response can be sent to the client, or `false` if the request must be
/// routed again.
///
/// A node without a routing table executes every request in its own Raft group. If it learns of
/// other groups during a request, the wrong group may have answered. The request is then routed
/// again, provided that it changed nothing.
pub fn is_final_without_routing(local: &LocalQueues, is_read: bool, status: StatusCode) -> bool {
    let had_no_effect = is_read || status == StatusCode::NOT_FOUND;
    !had_no_effect || !local.has_groups()
}
