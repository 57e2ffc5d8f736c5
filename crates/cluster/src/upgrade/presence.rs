//! Checks that every member is running before the feature level rises.
//!
//! A member may have been stopped for a rollback, and could not return once the level has risen.
//! Its last report does not show that, so each member is asked.

use futures::future::join_all;
use trellis_consensus::Member;

use crate::{ClusterContext, membership::probe::greet};

/// Fails unless all members respond now and none is about to stop. The error names each member that
/// is in the way, and says what to do about it.
pub(crate) async fn check_all_running(context: &ClusterContext) -> Result<(), String> {
    let membership = context.membership();
    let mut checks = Vec::new();
    for member in membership.members.values() {
        checks.push(obstacle(context, member));
    }
    let obstacles: Vec<String> = join_all(checks).await.into_iter().flatten().collect();
    if obstacles.is_empty() {
        return Ok(());
    }
    Err(obstacles.join("; "))
}

async fn obstacle(context: &ClusterContext, member: &Member) -> Option<String> {
    let Member { id, name, .. } = member;
    let draining = || format!("{name} is draining: restart it with the new version");
    if *id == context.id() {
        return context.is_draining().then(draining);
    }
    let is_known_version = |version: &str| {
        let row = context.member_table.get(*id);
        version == context.version || row.is_some_and(|(report, _)| report.version == version)
    };
    match greet(context, member).await {
        // The command has the ID, because a replacement may share the name.
        Err(cause) => Some(format!(
            "{name} is unreachable ({cause}): start it with the new version or, if it is permanently lost, replace \
             it or run `trellis member remove {id}`"
        )),
        Ok(reply) if reply.draining => Some(draining()),
        // The level in its last report is that of the binary that it ran before.
        Ok(reply) if !is_known_version(&reply.version) => Some(format!(
            "{name} has started with version {}: wait until it is ready, and upgrade it if necessary",
            reply.version
        )),
        Ok(_) => None,
    }
}
