//! Keeps clients out until this node has applied [`SERVING_LEVEL`] (design 13.5).
//!
//! Each node does this itself, because the leader may run the previous release. It affects a node
//! with the data of an old release, and briefly every node that is new.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use tracing::warn;
use trellis_queue::SERVING_LEVEL;

use super::{presence::check_all_running, progress::member_levels};
use crate::ClusterContext;

/// How often a waiting node asks the members why the level does not rise. A rise without an
/// obstacle takes less.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Lifts the block on clients once the level is reached. Until then, it records what is in the way.
///
/// The block need not return. A snapshot can take the state back to a lower level, but the node
/// then needs a new incarnation, whose entry follows the rise in the log.
pub(crate) async fn await_serving_level(context: Arc<ClusterContext>) {
    let mut level = context.watch_level();
    tokio::select! {
        biased;
        _ = level.wait_for(|level| *level >= SERVING_LEVEL) => {}
        () = record_obstacles(&context) => {}
    }
    *context.faults.level_obstacles.lock() = None;
    context.update_client_block();
}

/// Never returns.
async fn record_obstacles(context: &ClusterContext) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let found = find_obstacles(context).await;
        let mut recorded = context.faults.level_obstacles.lock();
        if let Some(why) = &found
            && found != *recorded
        {
            warn!(
                why,
                "this node serves no clients until the feature level has risen"
            );
        }
        *recorded = found;
    }
}

async fn find_obstacles(context: &ClusterContext) -> Option<String> {
    // This node is new, and only has to catch up.
    if *context.watch_level().borrow() == 0 {
        return None;
    }
    if let Err(obstacles) = check_all_running(context).await {
        return Some(obstacles);
    }
    let membership = context.membership();
    if let Some(learner) =
        (membership.members.values()).find(|member| !membership.is_voter(member.id))
    {
        return Some(format!(
            "{} is still joining; wait for it, or run `trellis member remove {}`",
            learner.name, learner.id
        ));
    }
    let mut behind = Vec::new();
    for (member, level) in member_levels(context) {
        if level.is_some_and(|level| level < SERVING_LEVEL) {
            behind.push(member);
        }
    }
    if behind.is_empty() {
        return None;
    }
    Some(format!(
        "{} must run the new version first",
        behind.join(", ")
    ))
}
