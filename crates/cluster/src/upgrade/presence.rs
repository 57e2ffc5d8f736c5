//! Checks that every member is running before the feature level rises.
//!
//! A member may have been stopped for a rollback, and could not return once the level has risen.
//! Its last report does not show that, so each member is asked.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use trellis_consensus::Member;
use trellis_types::NodeId;

use crate::{ClusterContext, health::greetings::greet};

/// How long the first report of a member may take to reach this node. It goes to the leader with
/// that member's next round of reports, and from there to this node with one of its own.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    match greet(context, member).await {
        // The command has the ID, because a replacement may share the name.
        Err(cause) => Some(format!(
            "{name} is unreachable ({cause}): start it with the new version or, if it is permanently lost, replace \
             it or run `trellis member remove {id}`"
        )),
        Ok(reply) if reply.draining => Some(draining()),
        Ok(reply) if has_report_of_version(context, *id, &reply.version).await => None,
        Ok(reply) => Some(format!(
            "{name} has started with version {}, but has not reported yet: wait until it is ready, and upgrade it \
             if necessary",
            reply.version
        )),
    }
}

/// Waits briefly for a report of the binary that `node` runs now, because only that has its level.
/// It is missing just after that node or this one has restarted.
async fn has_report_of_version(context: &ClusterContext, node: NodeId, version: &str) -> bool {
    let has_report = || {
        let row = context.member_table.get(node);
        row.is_some_and(|(report, _)| report.version == version)
    };
    let wait = async {
        while !has_report() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(FIRST_REPORT_TIMEOUT, wait).await.is_ok()
}
